"""Connects the agent runs that continue a conversation's history to the running turn."""

from __future__ import annotations

import abc
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from typing import Any, Literal

from .._codec.annotations import field_types, is_record, split
from .._codec.exceptions import failure_of
from .._functions.states import fields_of
from .._functions.turns import RunningTurn, running
from ..durable import new_messages
from ..errors import CallError, UsageError
from .nesting import in_agent

ToPrompt = Callable[[Any], Any]

Kind = Literal["prompt", "response", "result", "placeholder"]
"""A placeholder stands in for the result of a tool call that has not finished."""

WITHHELD = "This call has ended, but its result was not kept, because the turn failed."

_BAD_CONTENT_STATUSES = (400, 413, 422)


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
        turn.runs.append(self)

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
    def called_tools(self, response: Any) -> dict[str, str]:
        """Returns the tools' names by call ID."""

    @abc.abstractmethod
    def withheld(self, result: Any) -> Any:
        """Returns a copy of a tool's result with `WITHHELD` as its content."""

    def without_reply(self, items: list[Any]) -> list[Any]:
        """Removes a reply, which a guardrail may refuse, from the last response and its results."""
        return items

    def _last_response(self, items: list[Any]) -> int | None:
        return max((n for n, it in enumerate(items) if self.kind(it) == "response"), default=None)

    def _calls(self, items: list[Any]) -> dict[str, str]:
        responses = (it for it in items if self.kind(it) == "response")
        return {id: name for it in responses for id, name in self.called_tools(it).items()}

    def additions_before(self, error: Exception | None) -> list[Any]:
        """Returns a run's messages up to its last tool result or failed tool call.

        A guardrail or the provider may have refused the newest message, which must not reach or
        break later turns. If that is a tool's result, only its content is left out.
        """
        items = self.additions()
        if (accepted := self._last_response(items)) is not None:
            items = items[:accepted] + self.without_reply(items[accepted:])
        if error and any(_is_from(name, error) for name in self._calls(items).values()):
            return items  # Parallel calls may have had side effects without returning a result.
        kinds = [self.kind(it) for it in items]
        if "result" not in kinds:
            return []
        end = len(kinds) - kinds[::-1].index("result")
        while kinds[end : end + 1] == ["placeholder"]:
            end += 1
        if not error or _is_model_unavailable(error):
            return items[:end]
        return [
            self.withheld(it) if n >= (accepted or 0) and kinds[n] == "result" else it
            for n, it in enumerate(items[:end])
        ]

    def _additions_at_stop(self) -> list[Any]:
        """The stop can arrive before a guardrail's refusal has left the framework."""
        items = self.additions()
        if self.has_result or (last := self._last_response(items)) is None:
            return items
        has_continued = any(self.kind(it) == "prompt" for it in items[last:])
        return items if has_continued else items[:last] + self.without_reply(items[last:])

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
        if is_stopped or error:
            self._save_runs(error)
        elif self._is_unsaved() and self._turn.steers and self.has_result:
            raise UsageError(
                f"agent {self._agent} takes steering messages, but its history was not saved; "
                f"add `{self.how_to_save}`, or set `auxiliary=True` if it does not reply"
            )

    def _is_unsaved(self) -> bool:
        return self._history == self.earlier and not self.is_external

    def _save_runs(self, error: Exception | None) -> None:
        """Adds the runs that the code had no chance to save. One may have continued another."""
        later: set[str] = set()
        for run in [it for it in reversed(self._turn.runs) if it._is_unsaved()]:
            if run is self and not run.error and not (error and run.has_result):
                items = run._additions_at_stop()
            else:
                items = run.additions_before(run.error)
            calls, end = run._calls(items), len(run.earlier)
            if run._history is not None and (run is self or calls.keys() - later):
                run._history[end:end] = items
                later.update(calls)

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
