"""Connects the agent runs that continue a conversation's history to the running turn."""

from __future__ import annotations

import abc
import logging
from collections.abc import Callable, Sequence
from contextvars import ContextVar
from dataclasses import dataclass
from typing import Any, Literal

from .._codec import dumps
from .._codec.annotations import field_types, is_record, split
from .._codec.exceptions import failure_of
from .._functions.states import fields_of, pack_state
from .._functions.turns import RunningTurn, running
from ..durable import new_messages
from ..errors import CallError, UsageError

ToPrompt = Callable[[Any], Any]

Kind = Literal["prompt", "response", "result", "placeholder"]
"""A placeholder stands in for the result of a tool call that has not finished."""

WITHHELD = "This call has ended, but its result was not kept, because the turn failed."

_BAD_CONTENT_STATUSES = (400, 413, 422)

in_agent: ContextVar[bool] = ContextVar("standfast.in_agent", default=False)
"""True in the tools, hooks and guardrails of a run, whose own agents are not top-level."""

log = logging.getLogger("standfast")


def top_level_turn() -> RunningTurn | None:
    return None if in_agent.get() else running.get()


@dataclass
class Taken:
    """A steering message."""

    prompt: Any
    #: The prompt in the framework's form.
    item: Any
    #: True once a session or the provider has it.
    is_stored: bool = False


class Transcript(abc.ABC):
    """The messages of one run. `given` is the history that the run continues."""

    #: The annotation of a history, and the statement that saves one.
    history_type: Any
    how_to_save: str
    #: Whether a session or the provider keeps the history, instead of the state.
    is_external = False

    def __init__(
        self, turn: RunningTurn, agent: str, given: Sequence[Any], to_prompt: ToPrompt | None
    ) -> None:
        self._turn, self._agent = turn, agent
        self._to_prompt: ToPrompt = to_prompt or (lambda message: message)
        if turn.steers:
            self._convert(turn.message)  # Fails in the first turn, and not only once steered.
        self.has_result = False
        #: The exception that the run has raised.
        self.error: Exception | None = None
        self._history = self._find_history(given)
        #: The state's history at the start of the run.
        self.earlier = list(self._history or ())
        previous = turn.transcript
        #: The messages that the turn's runs have taken.
        self.taken: list[Taken] = previous.taken if type(previous) is type(self) else []
        # An earlier run, such as a router or a failed attempt, may not have passed them on.
        self._missed = [it for it in self.taken if not (it.is_stored or self.has(given, it.item))]
        turn.transcript = self

    @abc.abstractmethod
    def item(self, prompt: Any) -> Any:
        """Converts a prompt, or returns `None` if the framework has no such input."""

    @abc.abstractmethod
    def has(self, history: Sequence[Any], item: Any) -> bool: ...

    @abc.abstractmethod
    def additions(self) -> list[Any]:
        """Returns the run's messages so far, in a form that the next turn can continue."""

    @abc.abstractmethod
    def kind(self, item: Any) -> Kind: ...

    @abc.abstractmethod
    def called_tools(self, response: Any) -> list[str]: ...

    @abc.abstractmethod
    def withheld(self, result: Any) -> Any:
        """Returns a copy of a tool's result with `WITHHELD` as its content."""

    def is_reply(self, response: Any) -> bool:
        """Whether the last response is only a reply, which a guardrail may still refuse."""
        return False

    def additions_before(self, error: Exception) -> list[Any]:
        """Returns a failed run's messages up to its last tool result or failed tool call.

        A guardrail or the provider may have refused the newest message, which must not reach or
        break later turns. If that is a tool's result, only its content is left out.
        """
        items = self.additions()
        kinds = [self.kind(it) for it in items]
        responses = [n for n, kind in enumerate(kinds) if kind == "response"]
        if any(_is_from(name, error) for n in responses for name in self.called_tools(items[n])):
            return items  # Parallel calls may have had side effects without returning a result.
        if responses and self.is_reply(items[responses[-1]]):
            del kinds[responses[-1] :]
        if "result" not in kinds:
            return []
        end = len(kinds) - kinds[::-1].index("result")
        while kinds[end : end + 1] == ["placeholder"]:
            end += 1
        if _is_model_unavailable(error):
            return items[:end]
        accepted = max(responses, default=-1)
        return [
            self.withheld(it) if n > accepted and kinds[n] == "result" else it
            for n, it in enumerate(items[:end])
        ]

    def _additions_at_stop(self) -> list[Any]:
        """The stop can arrive before a guardrail's refusal has left the framework."""
        items = self.additions()
        responses = [n for n, it in enumerate(items) if self.kind(it) == "response"]
        if self.has_result or not responses or not self.is_reply(items[responses[-1]]):
            return items
        has_continued = any(self.kind(it) == "prompt" for it in items[responses[-1] :])
        return items if has_continued else items[: responses[-1]]

    async def take(self) -> list[Taken]:
        """Returns the messages to add before a model call."""
        if not self._turn.steers:
            return []
        new = [self._convert(message) for message in await new_messages()]
        self.taken += new
        missed, self._missed = self._missed, []
        return missed + new

    def before_save(self, *, is_stopped: bool, error: Exception | None) -> None:
        """Called for the turn's last run, whose messages the state should now have.

        `error` is the exception that has ended the turn.
        """
        is_unsaved = self._history == self.earlier and not self.is_external
        if is_unsaved and self._history is not None:
            if is_stopped and self.error is None:
                self._history += self._additions_at_stop()
            elif self.error is not None and _causes(self.error) & _causes(error):
                self._history += self.additions_before(self.error)
            elif self._turn.steers and self.has_result:
                raise UsageError(
                    f"agent {self._agent} takes steering messages, but its history was not saved; "
                    f"add `{self.how_to_save}`, or set `auxiliary=True` if it does not reply"
                )
        elif is_stopped and self._history is None and not (self.is_external or self.has_result):
            log.warning(
                "the messages of the stopped agent %s were not saved, because its history is not "
                "a list in the state; pass that list itself, or save them in a `finally` block",
                self._agent,
            )
        self._warn_of_missing_messages()

    def _warn_of_missing_messages(self) -> None:
        history = self._history or ()
        missing = [it for it in self.taken if not (it.is_stored or self.has(history, it.item))]
        # The state may have a format of its own.
        saved = dumps(pack_state(self._turn.state, self._turn.state_type)) if missing else b""
        if any(type(it.prompt) is not str or dumps(it.prompt)[1:-1] not in saved for it in missing):
            log.warning(
                "the state lacks a steering message that an agent took; save it with `%s`",
                self.how_to_save,
            )

    def _convert(self, message: Any) -> Taken:
        prompt = self._to_prompt(message)
        if (item := self.item(prompt)) is None:
            raise UsageError(
                f"agent {self._agent} cannot be steered with a {type(prompt).__name__}; pass a "
                "function such as `to_prompt=lambda message: message.text` to the adapter"
            )
        return Taken(prompt, item)

    def _find_history(self, given: Sequence[Any]) -> list[Any] | None:
        """Returns the list in the state that `given` is, or was copied from."""
        state, shape = self._turn.state, split(self._turn.state_type)
        types = field_types(shape.cls, shape.arguments) if is_record(shape.cls) else {}
        fields = [(it, types.get(name)) for name, it in fields_of(state).items()]
        lists = [it for it in ((state, self._turn.state_type), *fields) if isinstance(it[0], list)]
        same: list[Any] = [it for it, _ in lists if it is given]
        copied = [it for it, _ in lists if it and any(item is it[-1] for item in given)]
        empty = [it for it, annotation in lists if not it and annotation == self.history_type]
        found: list[list[Any]] = same or copied or empty
        return found[0] if len(found) == 1 else None


def _is_model_unavailable(error: Exception) -> bool:
    """Whether a model call has failed for a reason other than its messages."""
    status = getattr(error, "status_code", None)
    return _is_from("model", error) and status not in _BAD_CONTENT_STATUSES


def _is_from(name: str, error: Exception) -> bool:
    """Whether a call with this name has failed. A framework may wrap its exception."""
    failures = (failure_of(it) for it in (error, error.__cause__) if it is not None)
    stems = (it.step.rpartition("-")[0] for it in failures if isinstance(it, CallError))
    return any(f".{stem}".endswith(f".{name}") for stem in stems)


def _causes(error: BaseException | None) -> set[int]:
    """Returns the identities of an exception and of those that it wraps."""
    found, pending = set(), [error]
    while pending:
        if isinstance(it := pending.pop(), BaseException) and id(it) not in found:
            found.add(id(it))
            pending += (it.__cause__, it.__context__)
            if isinstance(members := getattr(it, "exceptions", None), tuple):  # A group.
                pending += members
    return found
