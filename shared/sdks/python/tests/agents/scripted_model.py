"""A model provider on loopback that follows a script for each prompt."""

from __future__ import annotations

import hashlib
import json
import threading
import uuid
from collections import defaultdict
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field, replace
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import Any

from scripted_apis import APIS
from scripted_apis import INPUT_TOKENS as INPUT_TOKENS
from scripted_apis import OUTPUT_TOKENS as OUTPUT_TOKENS
from scripted_apis import Answer as Answer
from scripted_apis import messages as messages

Json = dict[str, Any]


@dataclass
class Failure:
    status: int
    headers: dict[str, str] = field(default_factory=dict)
    code: str | None = None


@dataclass
class Raw:
    """A response body, or the events of a stream."""

    body: Json | list[Json]


Reply = str | Sequence[tuple[str, Any]] | Answer | Failure | Raw
"""Text, tool calls as names and arguments, or an error."""

Turn = Reply | Callable[[Json], Reply]


def results(request: Json) -> str:
    """A turn that repeats the results of the conversation's tool calls."""
    return " | ".join(m["content"] for m in messages(request) if m["role"] == "tool")


class ScriptedModel(ThreadingHTTPServer):
    """The turn is the number of assistant messages, so a repeated request gets the same reply."""

    request_queue_size = 64

    def __init__(self) -> None:
        super().__init__(("127.0.0.1", 0), _Handler)
        self.origin = f"http://127.0.0.1:{self.server_port}"
        self.url = f"{self.origin}/v1"
        #: Answers the requests without a known prompt.
        self.fallback: Turn = Failure(400, code="no_script")
        #: The conversation up to each response, for `previous_response_id` and threads.
        self.stored: dict[str, list[Json]] = {}
        self.scripts: dict[str, Sequence[Turn]] = {}
        self.requests: dict[str, list[Json]] = defaultdict(list)
        threading.Thread(target=self.serve_forever, args=[0.05], daemon=True).start()

    def script(self, *turns: Turn, prompt: str | None = None) -> str:
        """Returns the prompt that starts the script."""
        prompt = prompt or f"prompt-{uuid.uuid4().hex[:8]}"
        self.scripts[prompt] = turns
        return prompt

    def history(self, request: Json) -> list[Json]:
        in_thread = request.get("thread", {}).get("previous_message_id")
        return self.stored.get(request.get("previous_response_id", in_thread), []) + messages(
            request
        )

    def position(self, request: Json) -> tuple[str, int]:
        """Returns the prompt of a request's script, or an empty string, and its turn."""
        turn = 0
        for message in reversed(self.history(request)):
            turn += message["role"] == "assistant"
            if message["role"] == "user":
                if known := [it for it in list(self.scripts) if it in message["content"]]:
                    return max(known, key=len), turn
        return "", turn

    def reply(self, request: Json) -> Reply:
        prompt, number = self.position(request)
        self.requests[prompt].append(request)
        turn = self.scripts[prompt][number] if prompt else self.fallback
        return turn(request) if callable(turn) else turn

    def render(self, path: str, request: Json, answer: Answer) -> Json | list[Any]:
        history = self.history(request)
        said = [it["content"] if it["role"] == "user" else it["role"] for it in history]
        id = hashlib.sha256(json.dumps(said).encode()).hexdigest()[:12]
        api = APIS[path.partition("?")[0].rpartition("/")[2]](request, answer, id)
        for key in (f"resp_{id}", f"msg_{id}"):
            self.stored[key] = [*history, {"role": "assistant", "content": answer.text}]
        if not request.get("stream"):
            return api.response()
        events = list(api.events())
        return events[: len(events) // 2] if answer.ends_early else events

    def handle_error(self, request: Any, client_address: Any) -> None:
        """Killed workers reset their connections."""


class _Handler(BaseHTTPRequestHandler):
    server: ScriptedModel

    def log_message(self, format: str, *args: Any) -> None:
        pass

    def do_POST(self) -> None:
        request = json.loads(self.rfile.read(int(self.headers["Content-Length"])))
        reply = self.server.reply(request)
        if isinstance(reply, Failure):
            error = {"message": "scripted failure"} | ({"code": reply.code} if reply.code else {})
            self._send(
                reply.status, "application/json", json.dumps({"error": error}), reply.headers
            )
            return
        if isinstance(reply, Raw):
            body = reply.body
        else:
            body = self.server.render(self.path, request, _answer(request, reply))
        if isinstance(body, list):
            self._send(200, "text/event-stream", "".join(map(_frame, body)), {})
        else:
            self._send(200, "application/json", json.dumps(body), {})

    def _send(self, status: int, kind: str, body: str, headers: dict[str, str]) -> None:
        self.send_response(status)
        for name, value in {"Content-Type": kind, "Content-Length": len(body), **headers}.items():
            self.send_header(name, str(value))
        self.end_headers()
        self.wfile.write(body.encode())


def _frame(event: Json | str) -> str:
    if isinstance(event, str):
        return f"data: {event}\n\n"
    name = f"event: {event['type']}\n" if "type" in event else ""
    return f"{name}data: {json.dumps(event)}\n\n"


def _answer(request: Json, reply: str | Sequence[tuple[str, Any]] | Answer) -> Answer:
    """Empty text stands for a model that used up its output limit while it reasoned."""
    if isinstance(reply, str):
        return Answer(reply, is_cut=not reply)
    if not isinstance(reply, Answer):
        return Answer(calls=reply)
    if (limit := output_limit(request)) and reply.output_tokens > limit:
        text = reply.text[: len(reply.text) // 2]
        return replace(reply, text=text, calls=(), output_tokens=limit, is_cut=True)
    return reply


def output_limit(request: Json) -> int | None:
    names = ("max_tokens", "max_completion_tokens", "max_output_tokens")
    return next((request[name] for name in names if request.get(name)), None)
