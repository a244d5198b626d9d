"""Renders a scripted answer in the formats of Chat Completions, Responses and Messages."""

from __future__ import annotations

import json
from abc import ABC, abstractmethod
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass, field
from typing import Any

Json = dict[str, Any]
INPUT_TOKENS, OUTPUT_TOKENS = 100, 10


@dataclass
class Answer:
    text: str = ""
    calls: Sequence[tuple[str, Any]] = ()
    reasoning: str = ""
    #: The answer is cut if this exceeds the request's limit.
    output_tokens: int = OUTPUT_TOKENS
    #: Whether a stream ends cleanly after half of its events.
    ends_early: bool = False
    is_cut: bool = False
    #: Additions to the usage and to the response, and output items that precede the text.
    usage: Json = field(default_factory=dict)
    fields: Json = field(default_factory=dict)
    items: Sequence[Json] = ()


def messages(request: Json) -> list[Json]:
    """Returns the `role` and the text `content` of each message, as in Chat Completions."""
    given = request.get("messages") or request.get("input") or []
    found: list[Json] = []
    for item in [given] if isinstance(given, str) else given:
        for role, content in _parts(item):
            continues = "input" in request and found and found[-1]["role"] == role == "assistant"
            if continues:
                found[-1]["content"] += _text(content)
            else:
                found.append({"role": role, "content": _text(content)})
    return found


def _parts(item: Any) -> Iterator[tuple[str, Any]]:
    if isinstance(item, str):
        yield "user", item
    elif item.get("type", "").endswith(("_output", "_response")):
        yield "tool", item.get("output")
    else:
        blocks = item["content"] if isinstance(item.get("content"), list) else []
        results = [it for it in blocks if it.get("type") == "tool_result"]
        yield from (("tool", it.get("content")) for it in results)
        if not results or len(results) < len(blocks):
            yield item.get("role", "assistant"), item.get("content")


def _text(content: Any) -> str:
    if isinstance(content, list):
        return "".join(part.get("text", "") for part in content)
    return str(content or "")


def _pieces(text: str) -> list[str]:
    return [text[n : n + 4] for n in range(0, len(text), 4)]


class Api(ABC):
    def __init__(self, request: Json, answer: Answer, id: str) -> None:
        self.request, self.answer, self.id = request, answer, id
        self.calls = [
            (f"call_{id}_{n}", name, args if isinstance(args, str) else json.dumps(args))
            for n, (name, args) in enumerate(answer.calls)
        ]

    @abstractmethod
    def response(self) -> Json: ...

    @abstractmethod
    def events(self) -> Iterator[Any]: ...

    def _body(self, usage: Json, **fields: Any) -> Json:
        model = self.request.get("model")
        counts = {} if model == "no-usage" else {"usage": usage | self.answer.usage}
        return {"model": model, **fields, **counts, **self.answer.fields}


class Chat(Api):
    def response(self) -> Json:
        answer, tokens = self.answer, self.answer.output_tokens
        message: Json = {"role": "assistant", "content": answer.text}
        if answer.reasoning:
            message["reasoning_content"] = answer.reasoning
        if self.calls:
            calls = [self._call(*call) for call in self.calls]
            message |= {"content": answer.text or None, "tool_calls": calls}
        reason = "length" if answer.is_cut else "tool_calls" if self.calls else "stop"
        usage = {"prompt_tokens": INPUT_TOKENS, "completion_tokens": tokens}
        usage["total_tokens"] = INPUT_TOKENS + tokens
        choices = [{"index": 0, "message": message, "finish_reason": reason}]
        return self._body(usage, id=self.id, created=1, object="chat.completion", choices=choices)

    def events(self) -> Iterator[Any]:
        head: Json = self.response() | {"object": "chat.completion.chunk"}
        usage, reason = head.pop("usage", None), head["choices"][0]["finish_reason"]
        for delta in self._deltas():
            yield head | {"choices": [{"index": 0, "delta": delta, "finish_reason": None}]}
        yield head | {"choices": [{"index": 0, "delta": {}, "finish_reason": reason}]}
        if (self.request.get("stream_options") or {}).get("include_usage"):
            yield head | {"choices": [], "usage": usage}
        yield "[DONE]"

    def _deltas(self) -> Iterator[Json]:
        first, *thoughts = _pieces(self.answer.reasoning) or ["Thinking."]
        yield {"role": "assistant", "reasoning_content": first}
        yield from ({"reasoning_content": it} for it in thoughts)
        yield from ({"content": it} for it in _pieces(self.answer.text))
        for index, (id, name, args) in enumerate(self.calls):
            yield {"tool_calls": [{"index": index, **self._call(id, name, "")}]}
            for piece in _pieces(args):
                yield {"tool_calls": [{"index": index, "function": {"arguments": piece}}]}

    def _call(self, id: str, name: str, args: str) -> Json:
        return {"id": id, "type": "function", "function": {"name": name, "arguments": args}}


class Responses(Api):
    def response(self) -> Json:
        answer = self.answer
        usage = {
            "input_tokens": INPUT_TOKENS,
            "input_tokens_details": {"cached_tokens": 0, "cache_write_tokens": 0},
            "output_tokens": answer.output_tokens,
            "output_tokens_details": {"reasoning_tokens": 0},
            "total_tokens": INPUT_TOKENS + answer.output_tokens,
        }
        return self._body(
            usage,
            id=f"resp_{self.id}",
            object="response",
            created_at=1,
            status="incomplete" if answer.is_cut else "completed",
            incomplete_details={"reason": "max_output_tokens"} if answer.is_cut else None,
            output=list(self._items()),
            instructions=self.request.get("instructions"),
            parallel_tool_calls=True,
            tool_choice="auto",
            tools=self.request.get("tools", []),
        )

    def _items(self) -> Iterator[Json]:
        if self.answer.reasoning:
            summary = [{"type": "summary_text", "text": self.answer.reasoning}]
            yield {"type": "reasoning", "id": f"rs_{self.id}", "summary": summary}
        yield from self.answer.items
        if self.answer.text:
            content = [{"type": "output_text", "text": self.answer.text, "annotations": []}]
            message = {"type": "message", "id": f"msg_{self.id}", "status": "completed"}
            yield {**message, "role": "assistant", "content": content}
        for id, name, args in self.calls:
            call = {"type": "function_call", "id": f"fc_{id}", "status": "completed"}
            yield {**call, "call_id": id, "name": name, "arguments": args}

    def events(self) -> Iterator[Any]:
        response = self.response()
        pending: Json = {"status": "in_progress", "output": [], "usage": None}
        started = {"response": response | pending | {"incomplete_details": None}}
        events: list[tuple[str, Json]] = [("created", started), ("in_progress", started)]
        for index, item in enumerate(response["output"]):
            at = {"output_index": index}
            empty = {k: item[k][:0] for k in ("summary", "content", "arguments") if k in item}
            events.append(("output_item.added", {**at, "item": item | empty}))
            events += [(k, {**at, "item_id": item["id"], **v}) for k, v in self._deltas(item)]
            events.append(("output_item.done", {**at, "item": item}))
        events.append((response["status"], {"response": response}))
        for number, (name, fields) in enumerate(events):
            yield {"type": f"response.{name}", "sequence_number": number, **fields}

    def _deltas(self, item: Json) -> Iterator[tuple[str, Json]]:
        at: Json
        match item:
            case {"type": "function_call", "arguments": args, "name": name}:
                for piece in _pieces(args):
                    yield "function_call_arguments.delta", {"delta": piece}
                yield "function_call_arguments.done", {"arguments": args, "name": name}
                return
            case {"type": "message", "content": [{"text": _} as part]}:
                outer, inner, at = "content_part", "output_text", {"content_index": 0}
            case {"type": "reasoning", "summary": [part]}:
                outer, inner = "reasoning_summary_part", "reasoning_summary_text"
                at = {"summary_index": 0}
            case _:
                return
        text: Json = at | ({"logprobs": []} if inner == "output_text" else {})
        yield f"{outer}.added", at | {"part": {**part, "text": ""}}
        yield from ((f"{inner}.delta", text | {"delta": it}) for it in _pieces(part["text"]))
        yield f"{inner}.done", text | {"text": part["text"]}
        yield f"{outer}.done", at | {"part": part}


class Messages(Api):
    def response(self) -> Json:
        answer = self.answer
        reason = "max_tokens" if answer.is_cut else "tool_use" if self.calls else "end_turn"
        return self._body(
            {"input_tokens": INPUT_TOKENS, "output_tokens": answer.output_tokens},
            id=f"msg_{self.id}",
            type="message",
            role="assistant",
            content=list(self._blocks()),
            stop_reason=reason,
            stop_sequence=None,
        )

    def _blocks(self) -> Iterator[Json]:
        if self.answer.reasoning:
            yield {"type": "thinking", "thinking": self.answer.reasoning, "signature": "sign"}
        yield from self.answer.items
        if self.answer.text:
            yield {"type": "text", "text": self.answer.text}
        for id, name, args in self.calls:
            yield {"type": "tool_use", "id": id, "name": name, "input": json.loads(args)}

    def events(self) -> Iterator[Any]:
        response = self.response()
        usage = response.get("usage", {}) | {"output_tokens": 1}
        started: Json = response | {"content": [], "stop_reason": None, "usage": usage}
        yield {"type": "message_start", "message": started}
        for index, block in enumerate(response["content"]):
            names = [name for name in ("text", "thinking", "signature", "input") if name in block]
            empty = block | {name: type(block[name])() for name in names}
            yield {"type": "content_block_start", "index": index, "content_block": empty}
            for delta in (it for name in names for it in self._deltas(name, block[name])):
                yield {"type": "content_block_delta", "index": index, "delta": delta}
            yield {"type": "content_block_stop", "index": index}
        yield {
            "type": "message_delta",
            "delta": {"stop_reason": response["stop_reason"], "stop_sequence": None},
            "usage": {"output_tokens": self.answer.output_tokens},
        }
        yield {"type": "message_stop"}

    def _deltas(self, name: str, value: Any) -> list[Json]:
        if name != "input":
            return [{"type": f"{name}_delta", name: it} for it in _pieces(value)]
        pieces = _pieces(json.dumps(value))
        return [{"type": "input_json_delta", "partial_json": it} for it in pieces]


APIS: dict[str, Callable[[Json, Answer, str], Api]] = {
    "completions": Chat,
    "responses": Responses,
    "messages": Messages,
}
