"""The conversation around the turn that a test runs."""

from __future__ import annotations

import functools
from typing import Any

from .._client.plans import business_key
from .._codec import dumps
from .._delegation import Delegation
from .._functions.patches import patch
from .._functions.states import decode_state, pack_state
from .._functions.turns import ConversationHandler
from .._functions.values import start_encoding
from .._transport.session import Call, path
from ..types import Json
from ._answers import delay_ms, undelayed
from ._pipe import Namespace
from ._script import Script
from ._worker import KitWorker


class ScriptedTurn:
    def __init__(self, handler: ConversationHandler, script: Script, acting: Delegation) -> None:
        self._handler, self._headers = handler, acting.headers()
        self._key = business_key(script.get("key", "test"))
        state, self._messages = script.get("state"), script.get("messages", ())
        if not isinstance(self._messages, (list, tuple)):
            raise TypeError("`messages` must be a list")
        if self._messages and handler.defaults["conversation"]["busy"] != "steer":
            raise TypeError(
                f'`messages` needs busy="steer"; to run the next turn of {handler.name}, '
                "pass `state=run.state`"
            )
        self._state = None if state is None else pack_state(state, handler.state_type)
        #: The numbers of the scripted messages that have been sent, by index.
        self._numbers: dict[int, int] = {}
        self._namespace: Namespace

    def start(self, worker: KitWorker, options: Json, args: Json) -> str:
        """Returns the ID of the turn's task."""
        self._namespace = worker.namespace
        if self._state is not None:
            self._store_state(args)
        worker.announce()
        number = self._send(args, options)
        for index, item in enumerate(self._messages):
            worker.after(delay_ms(item), functools.partial(self._steer, index, options))
        return str(self._message(number)["task"])

    def _store_state(self, args: Json) -> None:
        """Only a turn can save a state, so an earlier one runs without the function's code."""
        post, name = self._namespace.post, self._handler.name
        options = {"queue": "setup", "conversation": self._handler.defaults["conversation"]}
        worker: Json = {"worker": "setup", "queues": ["setup"]}
        post(path("workers"), **worker, handlers=[{"name": name}], functions={name: options})
        self._send(args, options)
        claim = post(path("claims"), **worker, handlers=[name], wait_ms=0)
        holder = {"worker": "setup", "attempt": claim["attempt"], "epoch": claim["epoch"]}
        route = path("claims", claim["task"], claim["step"])
        for seen, (kind, value) in enumerate([("state", None), ("save", patch(None, self._state))]):
            step = {"id": f"turn.{kind}-1", "args": value}
            call = {"step": step, "kind": kind, "seen": seen, "fingerprint": kind}
            post(f"{route}/sync", **holder, **{"from": seen}, calls=[call])
        post(f"{route}/complete", **holder, outcome={"status": "succeeded"})
        post(path("workers"), **worker, handlers=[{"name": name}], leaving=True)

    def _steer(self, index: int, options: Json) -> None:
        args = self._handler.arguments((undelayed(self._messages[index]),), {})
        self._numbers[index] = self._send(args, options)

    def _send(self, args: Json, options: Json) -> int:
        body = {"message": args["message"], "options": options | start_encoding(args)}
        body["id"] = f"test-{self._namespace.changes}"
        return int(self._call("POST", "messages", dumps(body))["number"])

    def _call(self, method: str, route: str, body: bytes | None = None, **query: Any) -> Any:
        url, query = path("conversations", self._handler.name, route), {"key": self._key, **query}
        return self._namespace.call(Call(method, url, body, query, headers=self._headers))

    def _message(self, number: int) -> Any:
        return self._call("GET", "messages", None, **{"from": number, "count": 1})["messages"][0]

    def unread(self) -> list[Any]:
        read = {k for k, v in self._numbers.items() if self._message(v)["status"] == "steered"}
        return [undelayed(it) for index, it in enumerate(self._messages) if index not in read]

    def stored_state(self) -> Json:
        return dict(self._call("GET", "state"))

    def decode(self, stored: Json) -> Any:
        if stored["initial"]:
            return self._handler.initial()
        return decode_state(stored["state"], self._handler.state_type)
