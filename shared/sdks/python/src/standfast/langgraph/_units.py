"""Runs a node, tool or router so that it never runs again once it has finished.

It starts as a step. If it calls a model, tool or graph, that step ends, and the code continues
beside the task. Each call is then a step, and `NAME.result` records the outcome. A replay that
finds the outcome skips the code. Otherwise it runs the code with the calls' stored results.
"""

from __future__ import annotations

import asyncio
import dataclasses
import functools
from collections.abc import Awaitable, Callable, Mapping
from dataclasses import dataclass, field
from typing import Any

from langchain_core.runnables.config import ensure_config, var_child_runnable_config
from langgraph.config import get_config
from langgraph.errors import GraphInterrupt, ParentCommand
from langgraph.types import interrupt

from .._agents.access import Access
from .._agents.contexts import Body, with_changes
from .._agents.covers import Copy, Covers
from .._agents.failures import Declined, renamed, stored_failure
from .._agents.runs import _handler_name, inline, is_retried, tool_fields
from .._codec import dumps
from .._codec.markers import mark, unmark
from .._functions.context import execution_for
from .._functions.identity import canonical, token
from .._functions.steps import effect_of, guards, needs_approval, step_fields
from .._functions.versions import Since
from .._functions.waits import Wait
from .._own_data.recordings import state_of
from .._worker.log_capture import mute_while
from .._worker.state import Returned, current
from ..errors import (
    AttemptEnded,
    CodecError,
    IncompleteReceipt,
    StandfastError,
    StepFailed,
    UsageError,
)
from ..types import Json
from ._covers import context_of, copied
from ._events import repeat
from ._extras import split_extras
from ._journal import Journal, Slot, original_error, value
from ._restarts import PastCall, enclosing_graphs, note_effect, recall, reuse
from ._runs import Recording, graph_runs, run_context
from ._scopes import drive, on_task, refuse, repeated, stop
from ._subgraphs import replay_subgraph
from ._values import INTERRUPT, TAG, Packer, apply_edits, is_interrupt, shown, unpack

VALUE_BYTES_MAX = 32 << 10
"""A larger outcome is recorded as the output of a step, which has a higher limit."""

_AS_ONE_STEP = 'give it a step option such as `{"retry": 1}`, which keeps it a single step'


@dataclass
class Unit:
    name: str
    #: Receives `args`, or the approver's version of them, and the approved copy of its context.
    code: Callable[[Any, Copy | None], Any]
    is_blocking: bool
    place: str = ""
    options: Mapping[str, Any] = field(default_factory=dict)
    #: The step's input, and the JSON Schema of a tool's.
    args: Any = None
    schema: Callable[[], Json | None] = lambda: None
    #: Takes the place of `args` in a step that stores none, so that a replay compares its input.
    digests: Json | None = None
    #: The part of the graph's state that the code can read and change.
    state: Any = None
    #: The application's function or tool, whose changes to the task's variables are recorded.
    source: Any = None
    #: The application's function, and the state that the framework passes to a tool.
    function: Any = None
    injected: Json = field(default_factory=dict)
    #: The digest of the values that an earlier step has had approved.
    reviewed: str | None = None
    #: The name that a lease must allow, if it is not `name`.
    uses: str = ""
    #: False if the outcome is only recorded, which saves a request.
    is_step: bool = True
    is_tool: bool = False
    #: Exceptions with which the code says that it had no effect.
    declines: tuple[type[Exception], ...] = ()
    #: Whether the result may update the graph's state, and how to add an operator's update to it.
    updates_state: Callable[[], bool] = lambda: False
    with_update: Callable[[Any, Json], Any] = lambda _, update: update
    #: False as long as the code has not used up the answers to its interrupts.
    has_run: bool = False

    def has_effect(self) -> bool:
        return effect_of(step_fields(self.options)) != "none"

    async def run(self, is_sync: bool) -> Any:
        if self.options == {"durable": False}:
            self.has_run, code = True, functools.partial(self.code, self.args, None)
            return await on_task(lambda: repeated(code, self.is_blocking, self.place), is_sync)
        call = _UnitCall(self, is_sync)
        stored = await on_task(call.outcome, is_sync)
        if call.returned and stored == call.stored:
            self.has_run = True
            return call.returned.unwrap()
        if call.reused:
            self.has_run = True
            for _ in range(call.reused.interruptions):
                interrupt(None)  # Uses up its answers, which later code would get otherwise.
        output, extras = split_extras(stored)
        try:
            result = unpack(output, self.state)
            if "update" in extras:
                result = self.with_update(result, unpack(extras["update"], self.state))
            apply_edits(extras.get("edits", []), self.state)
        except (LookupError, TypeError, ValueError) as error:
            refuse(f"the stored result of {self.name} no longer fits ({error!r}); rewind the task")
        if not call.has_repeated_events:
            await repeat(extras.get("events", []), call.entries, is_sync)
        while is_interrupt(output):  # Earlier interrupts return their answers.
            interrupt(result["value"], response_schema=result.get("schema"))
        if extras.get("raises") == "command":
            namespace = get_config()["configurable"]["checkpoint_ns"]
            raise ParentCommand(dataclasses.replace(result, graph=namespace))
        return result


class _UnitCall:
    """The task's side of a unit."""

    def __init__(self, unit: Unit, is_sync: bool) -> None:
        self._is_sync, self.has_repeated_events = is_sync, False
        self._unit, self._context = unit, run_context()
        self._config, self._fields = ensure_config(), step_fields(unit.options)
        if unit.is_tool:
            self._fields = tool_fields(self._fields)
        self._has_effect = unit.has_effect()
        self._resumes = [it.resume for it in graph_runs() if it.resume and self._has_effect]
        self._namespaces = [*enclosing_graphs()]
        runs = graph_runs() if unit.digests is not None else ()
        self._editable = [name for run in runs for name in run.settings.editable]
        #: How the code has ended in this process, and the stored form of that.
        self.returned: Returned | None = None
        self.stored: Any = None
        #: The call of an earlier start of the node, if it takes the place of this one.
        self.reused: PastCall | None = None
        self.entries: Mapping[str, Json] = {}
        self._scope: Recording | None = None
        self._ending: asyncio.Future[Returned]
        self._packer: Packer
        self._covers: Covers | None = None
        #: The approved copy of the context, on which the code runs.
        self._copy: Copy | None = None
        #: The digest of the approved values, once the code has outlasted its first step.
        self._approved: str | None = None
        self._is_in_step = self._is_over = False
        self._has_lost_costs: Callable[[], bool] = lambda: False

    async def outcome(self) -> Any:
        self._execution, journal = execution_for(self._unit.name), Journal.current()
        self.entries = journal.entries
        try:
            return await (self._once(journal) if guards(self._fields) else self._perform(journal))
        except StepFailed as failure:
            error = original_error(failure)
        finally:
            self._is_over = True
            self._execution.waits.forget(self)
            if self._scope and not self._is_in_step:
                self._scope.close()
        raise error

    async def _once(self, journal: Journal) -> Any:
        unit, name = self._unit, _handler_name(self._unit.name)
        fingerprint = inline(unit.uses or name, unit.args).fingerprint
        past = recall(token(name), fingerprint)
        if past.is_finished:
            self.reused, self.entries = past, {}  # Its events may name the steps of another task.
            reuse(past)
        else:
            past.end(await self._perform(journal, past))
        if self._has_effect:  # The journal sees neither a reused receipt nor an operator's.
            note_effect()
        return past.stored

    async def _perform(self, journal: Journal, past: PastCall | None = None) -> Any:
        unit = self._unit
        name, args = _handler_name(unit.name), unit.args
        slot = await journal.slot(name, unit.place, canonical("", args).decode())
        try:
            return await self._steps(journal, slot, name)
        finally:
            if past:
                journal.describe(past, slot.id)

    async def _steps(self, journal: Journal, slot: Slot, name: str) -> Any:
        unit, args = self._unit, self._unit.args
        if not unit.is_step:
            return await self._finish(journal, slot, journal.occurrence(slot), args)
        stored = await self._with_events(journal, slot, self._step(slot, unit.uses or name))
        output, extras = split_extras(stored)
        if "continues" not in extras:
            return stored
        if output is not None:  # A correction has kept the marker.
            return output
        self._approved = extras["continues"].get("covers")
        result = await journal.slot(f"{name}.result", slot.id)
        return await self._finish(journal, result, slot.id, extras["continues"].get("args", args))

    async def _with_events(self, journal: Journal, slot: Slot, outcome: Awaitable[Any]) -> Any:
        """Repeats the events before the outcome, if the stream's reader may have reacted first."""
        is_overlapped = journal.has_task_call(self._execution.seen, slot.id)
        if not (is_overlapped and (events := journal.events(slot.id))):
            return await outcome
        self.has_repeated_events, is_sync = True, self._is_sync
        work = functools.partial(repeat, events, self.entries, is_sync)
        code = (lambda: drive(work())) if is_sync else work
        return (await asyncio.gather(outcome, repeated(code, is_sync)))[0]

    async def _step(self, slot: Slot, uses: str) -> Any:
        unit = self._unit
        args = unit.args
        if args is None and self._execution.runtime >= Since.NODE_INPUTS:
            args = unit.digests
        call = inline(uses, slot.id if args is None else args, args, self._fields)
        call.is_interruptible = unit.options.get("interruptible", False)
        call.editable = unit.options.get("editable", self._editable)
        execution, context = self._execution, self._context
        is_approved = needs_approval(call.step) or unit.reviewed is not None
        if is_approved or self._has_effect:
            self._covers = self._new_covers()
            self._covers.attach(execution, call, unit.reviewed)
        access = Access(
            execution,
            slot.id,
            functools.partial(state_of, execution, unit.source, context),
            # Nodes without an approval or effect stay parallel.
            is_blocking=unit.is_tool and unit.is_blocking,
            is_guarded=self._covers is not None,
            needs_approval=needs_approval(call.step),
        )

        async def body(args: Any) -> Any:
            if self._covers:
                self._copy = self._covers.for_attempt(is_approved=is_approved)
            return await self._attempt(slot.id, None if unit.args is None else args)

        async def attempt(recorded: Body, args: Any) -> Any:
            for resume in self._resumes:
                await resume.take(self._namespaces)
            return await recorded(args)

        async def make(recorded: Body) -> Any:
            return await slot.step(call, functools.partial(attempt, recorded))

        async with access.call(call):
            return await with_changes(
                execution,
                slot.id,
                context,
                body,
                make,
                is_blocking=True,
                code=unit.source,
                tool=call,
                may_write=lambda: access.is_writer,
                updates_state=unit.updates_state,
            )

    def _new_covers(self) -> Covers:
        unit = self._unit
        context = context_of(self._context, self._config, unit.injected)
        covers = Covers(unit.name, context, unit.schema(), unit.args, functions=[unit.function])
        if not unit.is_tool:
            covers.given, covers.is_stored = (
                {"state": unit.state},
                lambda: shown(unit.state) == unit.args,
            )
        return covers

    def _approved_copy(self) -> Copy | None:
        """Returns the copy on which approved code starts again after a restart."""
        if self._approved is None:
            return None
        if (covers := self._new_covers()).digest != self._approved:
            refuse(
                f"the context of {self._unit.name} has changed since its approval, so it cannot "
                f"continue; rewind the task to that step, and {_AS_ONE_STEP}"
            )
        return covers.taken()

    def _start(self, owner: str, args: Any, *, is_repeat: bool = False) -> Recording:
        if self._scope:
            self._scope.close()
        else:
            self._packer = Packer(self._unit.state)
        unit, own = self._unit, self._copy
        context = own.of(self._context) if own else self._context
        scope = self._scope = Recording(self._execution, owner, unit.source, context)
        scope.is_atomic = bool(self._unit.options.keys() - {"approval", "editable"})
        if own:  # For `get_runtime` and `get_config`.
            config = copied(var_child_runnable_config.get(), own)
            scope.context.run(var_child_runnable_config.set, config)
        if is_repeat:
            is_behind = functools.partial(Journal.current().has_unmade_call, self._execution, owner)
            scope.context.run(mute_while, lambda: not scope.has_yielded.is_set() or is_behind())
        self._ending = scope.start(lambda: unit.code(args, own), unit.is_blocking)
        return scope

    async def _attempt(self, id: str, args: Any) -> Any:
        """The body of the step."""
        scope, ending = self._start(id, args), self._ending
        ending.add_done_callback(lambda _: scope.has_yielded.set())
        self._is_in_step = True
        try:
            await scope.has_yielded.wait()
        except asyncio.CancelledError:
            scope.close()
            if self._has_effect or not self._unit.is_blocking:  # A thread may yet send.
                await ending
            raise
        finally:
            self._is_in_step = False
            self._write_back()
            if self._is_over:
                scope.close()
        if ending.done():
            return self._store(scope, ending.result())
        attempt: Any = current.get()
        spent = attempt.costs.total()
        self._has_lost_costs = lambda: attempt.costs.total() != spent
        continues = {} if args == self._unit.args else {"args": args}
        if self._copy:
            continues["covers"] = self._new_covers().digest  # With the code's own changes.
        return mark(None, {"run": {"continues": continues}})

    def _write_back(self) -> None:
        if self._copy:
            self._copy.write_back()

    async def _finish(self, journal: Journal, slot: Slot, owner: str, args: Any) -> Any:
        """Lets the code make its calls, and records how it ends."""
        if slot.id in journal.entries:
            return await self._with_events(journal, slot, self._skip(journal, slot, owner))
        if self._unit.is_step and not self._scope:
            self._copy = self._approved_copy()
        self._execution.waits.add(self, Wait.UNFINISHED)
        scope = self._scope or self._start(owner, args, is_repeat=self._unit.is_step)
        scope.open()
        returned = await self._ending
        self._check(scope, error := returned.error)
        self._write_back()
        # `standfast retry` must reach the failed call, and a resumed subgraph its checkpoint.
        must_repeat = (
            scope.has_subgraph if isinstance(error, GraphInterrupt) else scope.has_failed_call
        )
        if error and must_repeat and not isinstance(error, ParentCommand):
            raise error
        try:
            ended = Returned(self._store(scope, returned, owner if guards(self._fields) else ""))
        except Exception as failure:
            ended = Returned(error=failure)
        return await self._record(slot, ended)

    async def _skip(self, journal: Journal, slot: Slot, owner: str) -> Any:
        graphs = [event["graph"] for event in journal.events(slot.id) if "graph" in event]
        outcome, *_ = await asyncio.gather(
            slot.make(value(slot, None)),
            journal.skip(
                owner, self._context, self._unit.source, {graph["step"] for graph in graphs}
            ),
            *(replay_subgraph(graph, self._unit.is_blocking) for graph in graphs),
        )
        return outcome

    async def _record(self, slot: Slot, ended: Returned) -> Any:
        call = value(slot, ended.value)
        is_open = slot.id in self._execution.replay.ids
        if not (ended.error or is_open or len(dumps(ended.value)) > VALUE_BYTES_MAX):
            return await slot.make(call)

        async def body(_: Any) -> Any:
            return ended.unwrap()

        # Every lease allows the function's own name.
        call.step, call.kind = inline(self._execution.definition.name, None).step, "inline"
        return await slot.step(call, body)

    def _check(self, scope: Recording, error: BaseException | None) -> None:
        name = self._unit.name
        scope.paused()
        if scope.fatal:
            stop(scope.fatal)
        if scope.has_changed_context:
            refuse(
                f"{name} changes the run's context or a variable of the task outside a step, so a "
                f"restart would lose the change; return it as a state update, or {_AS_ONE_STEP}"
            )
        if self._has_lost_costs() or isinstance(error, AttemptEnded):
            refuse(f"{name} used its attempt after calling a model, tool or graph; {_AS_ONE_STEP}")

    def _store(self, scope: Recording, returned: Returned, first_step: str = "") -> Any:
        result, error = returned.value, scope.fatal or returned.error
        extras: Json = {"events": scope.events, "of": first_step}
        extras["sender"] = next((it.task for it in self._resumes), None)
        if isinstance(error, GraphInterrupt):
            self._check_interrupt(scope)
            asked = error.args[0][0]
            result = {"value": asked.value, "schema": asked.response_schema}
        elif isinstance(error, ParentCommand):
            result, extras["raises"] = dataclasses.replace(error.args[0], graph=None), "command"
        elif error:
            raise self._failure(error)
        try:
            body, marker = unmark(self._packer.pack(result))
            extras["edits"] = self._packer.edits()
        except CodecError as problem:
            text = f"the result of {self._unit.name} cannot be stored: {problem}"
            if self._has_effect:
                raise IncompleteReceipt(text, shown(result)) from problem
            raise UsageError(f"{text}; pass live objects in the run's context") from problem
        if isinstance(error, GraphInterrupt):
            body = {TAG: INTERRUPT, **body}
        extras = {key: item for key, item in extras.items() if item}
        self.returned, self.stored = (
            returned,
            mark(body, marker | ({"run": extras} if extras else {})),
        )
        return self.stored

    def _check_interrupt(self, scope: Recording) -> None:
        if self._fields.get("effect", {}).get("class", "none") != "none" or scope.has_subgraph:
            raise UsageError(
                f"{self._unit.name} must stay a single step because of its options, so it cannot "
                "wait for `interrupt()`; use the `approval` option, or ask in an earlier node"
            )

    def _failure(self, error: BaseException) -> BaseException:
        """As in plain LangGraph, the graph gets the exception at once, unless options say more."""
        if isinstance(error, StandfastError) or not isinstance(error, Exception):
            return error
        unit = self._unit
        is_left_to_server = is_retried(unit.options, effect_of(self._fields))
        is_left_to_server |= self._has_effect and not unit.is_tool
        failure = stored_failure(error, permanent=not is_left_to_server)
        if isinstance(error, self._unit.declines):
            details, failure = vars(failure), renamed(Declined, type(error).__name__)(str(error))
            vars(failure).update(details)
        failure.__cause__ = error
        return failure
