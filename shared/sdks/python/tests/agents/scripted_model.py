"""A Chat Completions server on loopback that follows a script for each prompt."""

from __future__ import annotations

import json
import threading
import uuid
from collections import defaultdict
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass, field
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import Any

Json = dict[str, Any]
INPUT_TOKENS, OUTPUT_TOKENS = 100, 10


@dataclass
class Failure:
    status: int
    headers: dict[str, str] = field(default_factory=dict)


Reply = str | Sequence[tuple[str, Any]] | Failure
"""Text, tool calls as names and arguments, or an error."""

Turn = Reply | Callable[[Json], Reply]


def results(request: Json) -> str:
    """A turn that repeats the results of the conversation's tool calls."""
    contents = [m["content"] for m in request["messages"] if m["role"] == "tool"]
    return " | ".join(c if isinstance(c, str) else c[0]["text"] for c in contents)


class ScriptedModel(ThreadingHTTPServer):
    """The turn is the number of assistant messages, so a repeated request gets the same reply."""

    request_queue_size = 64

    def __init__(self) -> None:
        super().__init__(("127.0.0.1", 0), _Handler)
        self.url = f"http://127.0.0.1:{self.server_port}/v1"
        self.scripts: dict[str, Sequence[Turn]] = {}
        self.requests: dict[str, list[Json]] = defaultdict(list)
        threading.Thread(target=self.serve_forever, args=[0.05], daemon=True).start()

    def script(self, *turns: Turn) -> str:
        """Returns the prompt that starts the script."""
        prompt = f"prompt-{uuid.uuid4().hex[:8]}"
        self.scripts[prompt] = turns
        return prompt

    def reply(self, request: Json) -> Reply:
        messages = request["messages"]
        start = max(n for n, message in enumerate(messages) if message["role"] == "user")
        prompt = messages[start]["content"]
        self.requests[prompt].append(request)
        turn = self.scripts[prompt][sum(m["role"] == "assistant" for m in messages[start:])]
        return turn(request) if callable(turn) else turn

    def handle_error(self, request: Any, client_address: Any) -> None:
        """Killed workers reset their connections."""


class _Handler(BaseHTTPRequestHandler):
    server: ScriptedModel

    def log_message(self, format: str, *args: Any) -> None:
        pass

    def do_POST(self) -> None:
        request = json.loads(self.rfile.read(int(self.headers["Content-Length"])))
        reply = self.server.reply(request)
        head: Json = {"id": uuid.uuid4().hex, "created": 1, "model": request["model"]}
        usage = {"prompt_tokens": INPUT_TOKENS, "completion_tokens": OUTPUT_TOKENS}
        usage["total_tokens"] = INPUT_TOKENS + OUTPUT_TOKENS
        counts = {} if request["model"] == "no-usage" else {"usage": usage}
        if isinstance(reply, Failure):
            body = json.dumps({"error": {"message": "scripted failure"}})
            self._send(reply.status, "application/json", body, reply.headers)
        elif request.get("stream"):
            chunks: list[Json] = [{"choices": [choice]} for choice in _deltas(reply)]
            if request.get("stream_options", {}).get("include_usage"):
                chunks.append({"choices": [], **counts})
            events = [json.dumps({**head, "object": "chat.completion.chunk", **c}) for c in chunks]
            body = "".join(f"data: {event}\n\n" for event in [*events, "[DONE]"])
            self._send(200, "text/event-stream", body, {})
        else:
            choice = {"index": 0, "message": _message(reply), "finish_reason": _reason(reply)}
            body = json.dumps({**head, "object": "chat.completion", "choices": [choice], **counts})
            self._send(200, "application/json", body, {})

    def _send(self, status: int, kind: str, body: str, headers: dict[str, str]) -> None:
        self.send_response(status)
        for name, value in {"Content-Type": kind, "Content-Length": len(body), **headers}.items():
            self.send_header(name, str(value))
        self.end_headers()
        self.wfile.write(body.encode())


def _reason(reply: Reply) -> str:
    """Empty text stands for a model that used up its output limit while it reasoned."""
    return ("stop" if reply else "length") if isinstance(reply, str) else "tool_calls"


def _message(reply: str | Sequence[tuple[str, Any]]) -> Json:
    if isinstance(reply, str):
        return {"role": "assistant", "content": reply}
    calls = [
        {
            "index": index,
            "id": f"call_{uuid.uuid4().hex[:12]}",
            "type": "function",
            "function": {"name": name, "arguments": a if isinstance(a, str) else json.dumps(a)},
        }
        for index, (name, a) in enumerate(reply)
    ]
    return {"role": "assistant", "content": None, "tool_calls": calls}


def _deltas(reply: str | Sequence[tuple[str, Any]]) -> Iterator[Json]:
    deltas: list[Json] = [{"role": "assistant", "reasoning_content": "Thinking."}]
    if isinstance(reply, str):
        deltas += [{"content": reply[n : n + 4]} for n in range(0, len(reply), 4)]
    else:
        deltas += [{"tool_calls": [call]} for call in _message(reply)["tool_calls"]]
    yield from ({"index": 0, "delta": delta, "finish_reason": None} for delta in deltas)
    yield {"index": 0, "delta": {}, "finish_reason": _reason(reply)}
