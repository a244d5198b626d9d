"""Assigns stable message IDs. LangGraph's are random, and stored updates refer to them."""

from __future__ import annotations

import contextlib
import copy
import dataclasses
import itertools
import uuid
from collections.abc import Collection, Mapping
from typing import Any

from langchain_core.messages import BaseMessage, convert_to_messages
from langchain_core.messages.base import TextAccessor
from langgraph.graph import add_messages
from langgraph.types import Command, Overwrite

from .._codec.registry import Codec, codecs

_ROOT = "__root__"

# A message's `text` has this subclass of `str`, and is what most agents return.
codecs.setdefault(TextAccessor, Codec(TextAccessor, str.__str__, TextAccessor))


def message_keys(channels: Mapping[str, Any]) -> list[str]:
    """Returns the fields of a state whose reducer makes messages, like `add_messages`."""

    def assigns_ids(channel: Any) -> bool:
        reducer = getattr(channel, "operator", None) or getattr(channel, "reducer", None)
        if getattr(reducer, "__module__", None) == add_messages.__module__:
            return True
        # LangGraph itself calls a reducer any number of times, so that can have no side effect.
        with contextlib.suppress(Exception):
            return any(isinstance(it, BaseMessage) for it in reducer([], [""]))  # type: ignore[misc]
        return False

    return [key for key, channel in channels.items() if assigns_ids(channel)]


class MessageIds:
    def __init__(self, keys: Collection[str], seed: str) -> None:
        self._keys, self._seed, self._numbers = keys, seed, itertools.count()

    def assign(self, update: Any) -> Any:
        """Returns a graph's input or a node's output, with an ID on each message."""
        if isinstance(update, Command):
            return dataclasses.replace(update, update=self.assign(update.update))
        if type(update) in (list, tuple) and any(isinstance(it, Command) for it in update):
            return [self.assign(it) for it in update]
        if _ROOT in self._keys:
            return self._messages(update)
        if isinstance(update, dict):
            found = {key: self._messages(update[key]) for key in self._keys if key in update}
            return update | found if found else update
        for key in self._keys:
            if given := getattr(update, key, None):
                update = copy.copy(update)
                object.__setattr__(update, key, self._messages(given))
        return update

    def _messages(self, given: Any) -> Any:
        if isinstance(given, Overwrite):
            return Overwrite(self._messages(given.value))
        return list(map(self._message, given)) if isinstance(given, list) else self._message(given)

    def _message(self, message: Any) -> Any:
        if isinstance(message, dict) and "content" in message and message.get("id") is None:
            return {**message, "id": self._next()}
        if isinstance(message, (str, tuple)):
            message = convert_to_messages([message])[0]
        if isinstance(message, BaseMessage) and message.id is None:
            message.id = self._next()
        return message

    def _next(self) -> str:
        return str(uuid.uuid5(uuid.NAMESPACE_OID, f"{self._seed} {next(self._numbers)}"))
