"""Runs a conversation's function as one turn: it reads the state, and saves the changes."""

from __future__ import annotations

import copy
import functools
import inspect
from collections.abc import Callable, Iterable, Mapping
from contextvars import ContextVar
from dataclasses import dataclass, field
from typing import Any

from .._codec import decode, dumps
from .._codec.annotations import is_open, split
from .._codec.decoding import concrete
from .._handlers import Handler
from ..errors import Permanent, UsageError
from ..types import Json
from .calls import Call
from .context import execution_for, make
from .execution import Execution
from .handlers import TaskHandler
from .patches import Base, exact_bytes, patch
from .states import decode_state, pack_state
from .values import input_channel

STATE_BYTES_MAX = 16 << 20
"""The server's limit on a call."""


@dataclass
class RunningTurn:
    key: str
    number: int
    steers: bool
    state: Any
    state_type: Any
    message: Any = None
    #: The `Transcript` of the latest agent run that continues the conversation.
    transcript: Any = None
    #: Those of all runs so far, including the ones whose history was not found.
    runs: list[Any] = field(default_factory=list)
    #: The exception that the function has raised, other than a cancellation.
    error: Exception | None = None


running: ContextVar[RunningTurn | None] = ContextVar("standfast.turn", default=None)


def _call(kind: str, args: Any, convert: Callable[[Any], Any]) -> Call:
    call = Call(f"turn.{kind}", f"turn:{kind}", None, {"args": args}, convert, "value")
    call.fields["kind"] = kind
    return call


class ConversationHandler(TaskHandler):
    """Its input is `{"message": …}`, whatever the function calls that parameter."""

    def __init__(
        self,
        function: Callable[..., Any],
        name: str | None,
        defaults: Json,
        initial: Callable[[], Any] | None,
    ) -> None:
        super().__init__(function, name, defaults)
        self._initial = initial

    def _bind(self, parameters: list[inspect.Parameter]) -> None:
        super()._bind(parameters)
        if len(parameters) < 2 or any(p.default is p.empty for p in parameters[2:]):
            raise TypeError(f"conversation {self.name} must take its state and a message")
        self._state, self._message, *others = parameters
        super()._bind([self._message.replace(name="message"), *others])

    @functools.cached_property
    def state_type(self) -> Any:
        declared = self._resolve(self._state.annotation)
        return self._initial if declared is Any and isinstance(self._initial, type) else declared

    def initial(self) -> Any:
        if self._initial:
            return copy.deepcopy(self._initial())  # All keys would share a constant in it.
        cls = split(self.state_type).cls
        try:
            return [] if is_open(cls) else concrete(cls)()
        except (TypeError, ValueError) as error:
            raise UsageError(
                f"cannot create the initial state of {self.name}; pass a function as `state=`"
            ) from error

    def keywords(self, value: Any) -> Json:
        keywords, turn = super().keywords(value), running.get()
        assert turn
        turn.message = keywords["message"]
        return {self._state.name: turn.state, self._message.name: turn.message}

    def checked(self, options: Mapping[str, Any], others: Iterable[Handler] = ()) -> Json:
        """Neither parameter is stored under its own name."""
        checked = super().checked(options, others)
        if isinstance(names := checked.get("sensitive"), list):
            if self._state.name in names:
                raise ValueError(
                    f"`sensitive` cannot name the state of {self.name}; use its fields or True"
                )
            if self._message.name in names:
                checked["sensitive"] = sorted({*names, "message"})
        return checked

    def messages_call(self) -> Call:
        def read(it: Json) -> Any:
            return decode(it["message"], self._type("message"), "message", input_channel(it))

        return _call("messages", None, lambda items: [read(it) for it in items])

    async def _main(self, value: Any) -> Any:
        execution, opening = execution_for(self.name), _call("state", None, dict)
        turn = await make(opening)
        if (stored := turn.get("state")) is None:
            state = self.initial()
        else:
            execution.state = Base(opening.id, stored, 0)
            state = decode_state(_copy(stored), self.state_type)
        if state is None or isinstance(state, (str, bytes, int, float, tuple, frozenset)):
            raise UsageError(
                f"the state of {self.name} is changed in place, so it cannot be a "
                f"{type(state).__name__}; use a list, a dict, a dataclass or a model"
            )
        own = RunningTurn(turn["key"], turn["turn"], turn["steers"], state, self.state_type)
        running.set(own)
        try:
            output = await super()._main(value)
            await self._save(stored, own, execution)
        except BaseException as error:
            own.error = error if isinstance(error, Exception) else None
            # A stopped turn keeps its changes, which may describe side effects.
            if execution.cleanup and not execution.is_frozen:
                try:
                    if not execution.cleanup.has_begun:  # This error had blocked the turn.
                        await execution.halt()
                finally:
                    if not execution.is_frozen:
                        await self._save(stored, own, execution)
            raise
        return output

    async def _save(self, stored: Any, turn: RunningTurn, execution: Execution) -> None:
        is_stopped = bool(execution.cleanup and execution.cleanup.has_begun)
        if turn.transcript:
            turn.transcript.before_save(is_stopped=is_stopped, error=turn.error)
        packed = pack_state(turn.state, self.state_type)
        may_be_large = 6 * len(exact_bytes(packed)) > STATE_BYTES_MAX  # An escape has six bytes.
        if may_be_large and (size := len(dumps(packed))) > STATE_BYTES_MAX:
            raise Permanent(
                f"the state of {self.name} has {size} bytes, and the limit is {STATE_BYTES_MAX}; "
                "drop or summarise old messages"
            )
        await make(_call("save", patch(stored, packed), lambda _: None))


def _copy(data: Any) -> Any:
    """Copies JSON data but shares its strings, which makes comparing the two fast."""
    if type(data) is dict:
        return {name: it if type(it) is str else _copy(it) for name, it in data.items()}
    return list(map(_copy, data)) if type(data) is list else data
