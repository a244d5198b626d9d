"""The conversation of a simulated turn."""

from __future__ import annotations

import copy
from datetime import timedelta
from typing import Any

from .._client.plans import business_key
from .._durations import parse_duration
from .._functions.states import decode_state, pack_state
from .._functions.turns import ConversationHandler
from .._functions.values import start_encoding
from ..types import Json
from ._journal import apply_patch
from ._script import After, NotSimulated, Script


class ScriptedTurn:
    def __init__(self, handler: ConversationHandler, script: Script) -> None:
        self._handler, self._key = handler, business_key(script.get("key", "test"))
        self._steers = handler.defaults["conversation"]["busy"] == "steer"
        state, messages = script.get("state"), script.get("messages", ())
        if not isinstance(messages, (list, tuple)):
            raise TypeError("`messages` must be a list")
        if messages and not self._steers:
            raise TypeError(
                f'`messages` needs busy="steer"; to run the next turn of {handler.name}, '
                "pass `state=run.state`"
            )
        self._first = None if state is None else pack_state(state, handler.state_type)
        self._saved, self._number = self._first, 1
        self.waiting = [it if isinstance(it, After) else After(0, it) for it in messages]

    def output(self, kind: str, args: Any, elapsed: timedelta) -> Any:
        if kind == "state":
            state = copy.deepcopy(self._first)
            return {"key": self._key, "turn": 1, "steers": self._steers, "state": state}
        if kind == "save":
            self._saved = apply_patch(self._first, args["value"], args.get("copies", ()))
            return args
        messages: list[Json] = []
        while self.waiting and parse_duration(self.waiting[0].delay) <= elapsed:
            sent = self._handler.arguments((self.waiting.pop(0).value,), {})
            self._number += 1
            messages.append({"number": self._number, **sent, **start_encoding(sent)})
        return messages

    def check_budget(self, cost: dict[str, float]) -> None:
        for meter, terms in self._handler.defaults["conversation"].get("budget", {}).items():
            limit = terms.get("limit") if isinstance(terms, dict) else terms
            if meter in cost and limit is not None and cost[meter] > float(limit):
                raise NotSimulated(f"a conversation's `budget`, whose `{meter}` the turn exceeds")

    def state(self, status: str, *, has_effects: bool) -> Any:
        is_kept = has_effects if status == "failed" else status != "blocked"
        stored = self._saved if is_kept else self._first
        if stored is None:
            return self._handler.initial()
        return decode_state(copy.deepcopy(stored), self._handler.state_type)
