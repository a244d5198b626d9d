"""Converts a model's response, and the events of its stream, to a step's output and back."""

from __future__ import annotations

import base64
import dataclasses
import json
import zlib
from collections.abc import Iterator
from typing import Any

import openai
from agents import FunctionTool, ModelResponse, Usage
from openai.types import responses
from pydantic import TypeAdapter

from .._codec import encode
from ..types import Json

_USAGE = TypeAdapter(Usage)

_ECHOED = ("instructions", "tools")
# These repeat the request, whose tools can have credentials, or are random padding.
_OMITTED: Any = {"response": {*_ECHOED, "prompt"}, "obfuscation": True}


def dump(value: Any, exclude: Any = None) -> Json:
    options = {"by_alias": True, "exclude_unset": True, "warnings": False}
    dumped: Json = value.model_dump(mode="json", exclude=exclude, **options)
    return dumped


def store_usage(usage: Usage) -> Any:
    return _USAGE.dump_python(usage, mode="json", exclude={"request_usage_entries"})


def load_usage(stored: Json) -> Usage:
    return _USAGE.validate_python(stored["usage"])


def stream_usage(response: responses.Response) -> Usage:
    names = [field.name for field in dataclasses.fields(Usage) if field.name != "requests"]
    return Usage(requests=1, **{k: v for k in names if (v := getattr(response.usage, k, None))})


def _store(id: str | None, output: list[Any], usage: Usage) -> Json:
    return {"id": id, "output": [dump(item) for item in output], "usage": store_usage(usage)}


def store_response(response: ModelResponse) -> Json:
    details = {k: v for k in ("request_id", "raw_usage") if (v := getattr(response, k))}
    return _store(response.response_id, response.output, response.usage) | details


def load_response(stored: Json) -> ModelResponse:
    details = stored.get("request_id"), stored.get("raw_usage")
    return ModelResponse(_load(stored).output, load_usage(stored), stored["id"], *details)


def _load(stored: Json) -> responses.Response:
    """Like the OpenAI client, this does not validate, since compatible servers omit fields."""
    usage = {name: value for name, value in stored["usage"].items() if name != "requests"}
    fields = {"id": stored["id"], "output": stored["output"], "usage": usage}
    return responses.Response.model_construct(**fields, object="response", status="completed")


class Recording:
    """The events of a stream. They are compressed, because each repeats most of the last one."""

    def __init__(self) -> None:
        self._events: list[tuple[str, Json]] = []
        self._final: responses.Response

    def add(self, event: Any) -> None:
        fields = dump(event, _OMITTED)
        if isinstance(fields.get("sequence_number"), int):
            fields["sequence_number"] -= len(self._events)
        for name in _ECHOED if fields.get("response") else ():
            value = getattr(event.response, name, None)
            fields["response"][name] = True if value else value
        if event.type == "response.completed":
            self._final = event.response
        self._events.append((type(event).__name__, fields))

    def stored(self) -> Json:
        final = self._final
        stored = _store(final.id, final.output, stream_usage(final))
        # The SDK attaches details such as the request's ID to the response.
        attached = {k: v for k, v in vars(final).items() if k.startswith("_")}
        text = json.dumps([self._events, encode(attached, "response", lossy=True)])
        return stored | {"events": base64.b64encode(zlib.compress(text.encode())).decode()}


def _echo(request: Json) -> Json:
    """Returns the fields of a response that repeat its request, without hosted tools."""
    functions = (it for it in request["tools"] if isinstance(it, FunctionTool))
    rows = [(t.name, t.description, t.params_json_schema, t.strict_json_schema) for t in functions]
    for it in request["handoffs"]:
        rows += [(it.tool_name, it.tool_description, it.input_json_schema, it.strict_json_schema)]
    names = ("name", "description", "parameters", "strict")
    tools = [dict(zip(names, row, strict=True), type="function") for row in rows]
    return {"instructions": request["system_instructions"], "tools": tools}


def load_events(stored: Json, request: Json) -> list[Any]:
    if "events" not in stored:
        return whole_events(stored)
    recorded, attached = json.loads(zlib.decompress(base64.b64decode(stored["events"])))
    if recorded[-1][1]["response"].get("output") != stored["output"]:  # It was corrected.
        return whole_events(stored)
    for response in filter(None, (fields.get("response") for _, fields in recorded)):
        response.update({k: v for k, v in _echo(request).items() if response.get(k) is True})
    events = [_event(name, fields, number) for number, (name, fields) in enumerate(recorded)]
    vars(events[-1].response).update(attached)
    return events


def _event(name: str, fields: Json, number: int) -> Any:
    if isinstance(fields.get("sequence_number"), int):
        fields["sequence_number"] += number
    kind = getattr(responses, name, openai.BaseModel)
    return kind.model_construct(**fields)


def whole_events(stored: Json) -> list[Any]:
    """Returns the events of a stream that has each part in one piece."""
    response = {"response": dump(_load(stored))}
    events: list[tuple[str, str, Json]] = [("Created", "created", response)]
    for index, item in enumerate(stored["output"]):
        whole = {"item": item, "output_index": index}
        position = {"item_id": item.get("id"), "output_index": index}
        events.append(("OutputItemAdded", "output_item.added", whole))
        events += ((name, f"{kind}.delta", position | delta) for name, kind, delta in _deltas(item))
        events.append(("OutputItemDone", "output_item.done", whole))
    events.append(("Completed", "completed", response))
    return [
        _event(f"Response{name}Event", {**it, "type": f"response.{kind}", "sequence_number": 0}, n)
        for n, (name, kind, it) in enumerate(events)
    ]


def _deltas(item: Json) -> Iterator[tuple[str, str, Json]]:
    if item.get("type") == "function_call":
        yield "FunctionCallArgumentsDelta", "function_call_arguments", {"delta": item["arguments"]}
    for number, part in enumerate(item.get("summary") or ()):
        delta = {"summary_index": number, "delta": part["text"]}
        yield "ReasoningSummaryTextDelta", "reasoning_summary_text", delta
    for number, part in enumerate(item.get("content") or ()):
        delta = {"content_index": number, "delta": part.get("text")}
        if part.get("type") == "output_text":
            yield "TextDelta", "output_text", {**delta, "logprobs": []}
        elif part.get("type") == "reasoning_text":
            yield "ReasoningTextDelta", "reasoning_text", delta
