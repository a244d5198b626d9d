"""One run of an agent inside a task: names its calls and makes them as steps."""

from __future__ import annotations

import contextlib
import difflib
import functools
import weakref
from collections import deque
from collections.abc import (
    AsyncIterator,
    Awaitable,
    Callable,
    Iterable,
    Mapping,
    Sequence,
)
from contextvars import ContextVar
from dataclasses import dataclass, field, replace
from typing import Any

from .._codec import clip, encode
from .._floor import overridden
from .._functions.calls import Call
from .._functions.context import execution_for, make, scopes
from .._functions.execution import Execution
from .._functions.handlers import InlineHandler
from .._functions.identity import canonical, digest, valid_name
from .._functions.steps import (
    NO_EFFECT,
    effect_of,
    guards,
    needs_approval,
    refuse_approval,
    step_fields,
)
from .._functions.versions import Since
from .._own_data.recordings import state_of
from .._sensitive import field_names, tool_options, with_names
from .._worker.costs import COUNTED
from .._worker.handoffs import owner
from .._worker.state import AttemptState, current, setting
from ..app import _BUILT_IN
from ..definitions import Step, Task
from ..errors import UsageError
from ..types import Json
from .access import Access
from .contexts import Body, with_changes
from .covers import Copy, Covers
from .failures import without_retry
from .metering import has_budget, limited_meters, upper_estimate
from .prices import ModelName
from .results import split_details, with_details
from .tokens import Parts, measure, most_tokens

MODEL = "model"
FRAMEWORK = "agent"
"""The handler names of model calls, and of other I/O such as listing the tools of a server."""

MODEL_ATTEMPTS = 5
"""More than a step's default, because these replace the retries of the provider's client."""

PROMPT_BYTES_MAX = 200
"""How much of the prompt a model call shows as its input."""

_active: weakref.WeakKeyDictionary[Execution, set[tuple[str, ...]]] = weakref.WeakKeyDictionary()
_estimated_tokens: ContextVar[int | None] = ContextVar("standfast.input_tokens", default=None)


@dataclass
class ModelRequest:
    """The properties of a model call that bound its cost."""

    models: Sequence[ModelName]
    #: Returns the messages, instructions and tool definitions as JSON values.
    parts: Callable[[], Iterable[Any]]
    max_output_tokens: int | None

    def input_tokens(self) -> int:
        return _estimated_tokens.get() or most_tokens(measure(self.parts()))


@dataclass
class ToolCall:
    #: The ID of the step.
    id: str
    name: str
    #: The arguments as the model sent them, which are the same in every replay.
    sent: Json
    options: Mapping[str, Any]
    #: Whether the framework asks for an approval.
    is_flagged: bool = False
    #: The application's object whose changes are recorded with the result.
    context: Any = None
    #: Whether the tool runs in a thread.
    is_blocking: bool = False
    #: The application's function or tool. Its changes to the task's variables are recorded too.
    code: Any = None
    #: Further functions of the application that it runs, such as those of toolsets.
    wrappers: Sequence[Any] = ()
    #: Further data that the run's tools share. The adapter records its changes.
    metadata: Any = None
    #: The parts of `context` and `metadata` that the framework passes to this tool, by name.
    received: Mapping[str, Any] = field(default_factory=dict)
    #: The JSON Schema of its arguments.
    schema: Mapping[str, Any] | None = None
    #: True if its step only asks for the approval, and the tool runs afterwards.
    is_admission: bool = False
    #: The copy of `received` on which the current attempt runs, if it was approved.
    copy: Copy | None = None
    approved_digest: str | None = None
    #: Whether it starts again in the task's code if it makes a durable call. See `CalledInStep`.
    may_move: bool = False

    def covers(self) -> Covers:
        functions = [self.code, *self.wrappers]
        return Covers(self.name, self.received, self.schema, self.sent, functions=functions)

    def fields(self, declared: Json | None = None) -> Json:
        fields = overridden(declared or {}, step_fields(self.options))
        if self.is_flagged and not needs_approval(fields):
            fields |= step_fields({"approval": True})
        elif self.is_flagged:
            fields = overridden(fields, {"approval": True})  # Whatever its condition says.
        return fields | NO_EFFECT if self.is_admission and needs_approval(fields) else fields

    @property
    def fingerprint(self) -> str:
        return digest(canonical(f"inline:{_handler_name(self.name)}", self.sent))

    @property
    def can_run_in_task(self) -> bool:
        """Any other option needs a step."""
        return self.options.keys() <= {"approval", "sensitive"}

    @property
    def has_effect(self) -> bool:
        return effect_of(self.fields()) != "none"


def check_step_options(owner: str, options: Mapping[str, Any]) -> None:
    if not isinstance(options, Mapping):
        raise TypeError(f'the options of {owner} must be a mapping such as {{"retry": 5}}')
    if names := options.keys() & {"queue", "concurrency", "rate"}:
        raise UsageError(f"{owner} cannot have `{min(names)}`, which needs an @app.step")
    step_fields(options)


def check_model_options(owner: str, options: Mapping[str, Any]) -> None:
    check_step_options(owner, options)
    refuse_approval(options, owner, "put it on a tool, or on an @app.step that calls the model")


def is_retried(options: Mapping[str, Any], effect: str) -> bool:
    """Whether the server decides what follows a tool's exception. Otherwise the agent gets it."""
    return "retry" in options or effect not in ("none", "idempotent")


def tool_fields(fields: Json) -> Json:
    """A tool that exceeds its own `timeout` is not repeated either."""
    return {"retry": {"max_attempts": 1}, **fields} if "timeout" in fields else fields


def check_outside_task(name: str, options: Mapping[str, Any]) -> None:
    if owner() is None and (skipped := guards(step_fields(options))):
        raise UsageError(
            f"{name} was called outside a task, which would skip its `{skipped[0]}`; run its agent "
            "in an @app.task, and start that with `.start(…)` or `standfast.testing.run_task`"
        )


def check_nested(name: str, options: Mapping[str, Any]) -> str | None:
    """Returns the reason why a tool cannot run as part of the current step, if there is one."""
    if not isinstance(step := owner(), AttemptState):
        return None
    if options.get("sensitive") and not step.is_sensitive:
        return (
            f"the `sensitive` of {name} cannot apply inside step {step.claim['step']}; "
            "declare it on that step too"
        )
    return None


def options_by_name(tool_steps: Mapping[str, Mapping[str, Any]], name: str) -> Mapping[str, Any]:
    """Rejects a likely typo, which would run the tool without its approval or effect.

    Other unknown names are allowed, because tools can appear during a run.
    """
    if name not in tool_steps and (near := difflib.get_close_matches(name, tool_steps, 1, 0.85)):
        raise UsageError(
            f"`tool_steps` has `{near[0]}` but not `{name}`; correct the name, or add "
            f'`"{name}": {{}}` if they are different tools'
        )
    return tool_steps.get(name, {})


class Run:
    """A run that overlaps another one gets its own scope, so their timing cannot swap results."""

    def __init__(self, agent: str, prompt: Any) -> None:
        execution = execution_for(agent)
        self._call_ids = execution.ids
        prompt = encode(prompt, "prompt", lossy=True)
        self._prompt = digest(canonical("", prompt))
        self._shown = {"prompt": clip(prompt, PROMPT_BYTES_MAX)} if isinstance(prompt, str) else {}
        self._active = _active.setdefault(execution, set())
        self._outer = self._scope = scopes.get()
        if self._scope in self._active:
            self._scope = (self._call_ids.next(*self._scope, agent),)
        self._active.add(self._scope)
        self._ids: dict[tuple[str, str], deque[str]] = {}
        #: The sensitive fields of the agent's tools, which each model call declares.
        self.sensitive: set[str] = set()
        self._counted: dict[Sequence[ModelName], tuple[Parts, int]] = {}

    def end(self) -> None:
        self._active.discard(self._scope)

    def note_tool(self, options: Any, function: Any = None) -> None:
        """Adds a tool's sensitive fields. Invalid options are reported when it is called."""
        if isinstance(function, (Step, Task)):
            self.sensitive |= field_names(function._fields)
        with contextlib.suppress(TypeError, ValueError):
            if isinstance(options, Mapping):
                self.sensitive |= field_names(tool_options("", options, function))

    def next_id(self, name: str) -> str:
        scope = scopes.get()
        return self._call_ids.next(*(self._scope if scope == self._outer else scope), name)

    def expect_tools(self, calls: Iterable[tuple[str, str]]) -> None:
        """Numbers tool calls, given as names and provider IDs, in the order of the response."""
        for name, provider_id in calls:
            id = self.next_id(_handler_name(name))
            self._ids.setdefault((name, provider_id), deque()).append(id)

    def tool_id(self, name: str, provider_id: str) -> str:
        ids = self._ids.get((name, provider_id))
        return ids.popleft() if ids else self.next_id(_handler_name(name))

    def is_expected(self, name: str, provider_id: str) -> bool:
        return bool(self._ids.get((name, provider_id)))

    async def model(
        self,
        request: ModelRequest,
        options: Mapping[str, Any],
        send: Callable[[], Awaitable[Any]],
        counted_tokens: Callable[[Any], int],
    ) -> Any:
        """Calls the model. `counted_tokens` reads the input tokens from the step's output.

        The request is not stored: it consists of earlier results, and its instructions may change
        between deployments. The ID makes each fingerprint unique, so `repeats` ignores the call.
        """
        id, models = self.next_id(MODEL), tuple(request.models)
        fields = step_fields({"retry": MODEL_ATTEMPTS, **with_names(options, self.sensitive)})
        parts = measure(request.parts()) if has_budget() else None
        tokens = None if parts is None else most_tokens(parts, self._counted.get(models))
        if tokens and "cost" not in fields:
            estimate = upper_estimate(models, tokens, request.max_output_tokens)
            fields["cost"] = {"estimate": {k: float(v) for k, v in estimate.items()}}

        async def body(_: Any) -> Any:
            _estimated_tokens.set(tokens)
            return await send()

        shown = {"model": models[0].name, **self._shown}
        call = inline(MODEL, [id, self._prompt], shown, fields, id=id)
        call.is_interruptible, call.is_model_call = options.get("interruptible", True), True
        output = await _run_step(call, body)
        if parts is not None and (counted := counted_tokens(output)):
            self._counted[models] = parts, counted
        return output

    async def framework(
        self, name: str, work: Callable[[], Awaitable[Any]], *, context: Any = None
    ) -> Any:
        id = self.next_id(name)
        return await framework_step(id, lambda _: work(), context)


async def call_tool(call: ToolCall, args: Json, body: Body) -> Any:
    """Runs a tool as a step. `body` receives `args`, or the approver's version of them.

    It runs on `call.copy` if that is set.
    """
    check_step_options(f"tool {call.name}", call.options)
    try:
        call.options = tool_options(call.name, call.options, call.code)
    except ValueError as error:
        raise UsageError(str(error)) from None
    uses, fields, covers = _handler_name(call.name), tool_fields(call.fields()), call.covers()
    execution, made = execution_for(uses), inline(uses, call.sent, args, fields, id=call.id)
    made.is_interruptible = call.options.get("interruptible", False)
    if is_guarded := needs_approval(fields) or call.has_effect:
        covers.stored_args = args
        covers.attach(execution, made)
    received = (call.context, call.metadata) if call.received else (None, None)
    state = functools.partial(state_of, execution, call.code, *received)
    access = Access(execution, call.id, state, call.is_blocking, is_guarded, needs_approval(fields))

    async def attempt(given: Any) -> Any:
        call.copy = covers.for_attempt(is_approved=needs_approval(fields))
        call.approved_digest = covers.digest if call.copy else None
        try:
            return await body(given)
        except Exception as error:
            if (
                is_retried(call.options, effect_of(fields))
                or (last := without_retry(error)) is error
            ):
                raise
            raise last from error

    async with access.call(made):
        return await with_changes(
            execution,
            call.id,
            call.context,
            attempt,
            functools.partial(_make, made),
            is_blocking=call.is_blocking,
            code=call.code,
            tool=made,
            is_writer=lambda: access.is_writer,
            may_race=lambda: access.is_writer,
        )


async def admit(call: ToolCall, args: Json) -> Json:
    """Applies the lease and the approval to a sub-agent. Returns its arguments."""
    async with admitted(replace(call, context=None, code=None, received={}), args) as (approved, _):
        return approved


@contextlib.asynccontextmanager
async def admitted(call: ToolCall, args: Json) -> AsyncIterator[tuple[Json, Copy | None]]:
    """Applies the lease and the approval to a tool that is not a step.

    Yields its arguments, and the copy of the context on which it has to run.
    """
    if names := call.options.keys() - {"approval", "sensitive"}:
        raise UsageError(f"tool {call.name} does not run as a step, so remove `{min(names)}`")
    call = replace(call, is_admission=True)
    if not needs_approval(call.fields()):
        call = replace(call, context=None, code=None, metadata=None)

    async def unchanged(given: Json) -> Any:
        return with_details(given, approved_values(call))

    approved, details = split_details(await call_tool(call, args, unchanged))
    yield approved, approved_copy(call, details)


def approved_values(call: ToolCall) -> Json:
    """Returns the fields that a step has to store for `approved_copy`."""
    return (
        {"covers": call.approved_digest}
        if call.approved_digest is not None and call.received
        else {}
    )


def approved_copy(call: ToolCall, stored: Json) -> Copy | None:
    """Returns the approved context of a tool that runs in the task's code, after its step."""
    if "covers" not in stored:
        return None
    execution, covers = execution_for(call.name), call.covers()
    if covers.digest != stored["covers"]:
        error = UsageError(
            f"the context of {call.id} has changed since its approval, so the tool cannot "
            "continue; rewind the task to that step"
        )
        if not execution.is_replaying:
            raise error
        execution.refused_scopes[call.id] = error  # It may have finished already.
    return covers.taken()


def kept_in_task(call: ToolCall) -> ToolCall | None:
    """Returns the call to `admit`, if an earlier release has recorded that the tool is no step."""
    own = replace(call, sent={"standfast.in_task": call.sent})
    record = execution_for(call.name).replay.records.get(call.id)
    return own if record and record.fingerprint == own.fingerprint else None


def predates_coverage() -> bool:
    """Whether the task began under a release that left agents without the adapter alone."""
    execution = current.get()
    return isinstance(execution, Execution) and execution.runtime < Since.AGENT_COVERAGE


async def call_definition(
    call: ToolCall, definition: Step[..., Any] | Task[..., Any], args: Mapping[str, Any]
) -> Any:
    """Runs a tool that is an `@app.step` or an `@app.task`."""
    given = definition._handler.arguments((), args)
    if isinstance(definition, Step):
        made = definition._with_fields(_estimated(call.fields(definition._fields)))._call(given)
        made.id = call.id
        made.is_interruptible = call.options.get("interruptible", made.is_interruptible)
    elif call.is_flagged or call.options:
        made = definition._call(await admit(call, given))
    else:
        made = definition._call(given)
        made.id = call.id
    return await make(made)


def inside(call: ToolCall) -> setting[Any]:
    """Names the calls that are made on behalf of a tool call after it."""
    return setting(scopes, (call.id,))


def _handler_name(tool: str) -> str:
    return valid_name("tool", tool) if tool in (*_BUILT_IN, MODEL, FRAMEWORK) else valid_name(tool)


def _estimated(fields: Json) -> Json:
    """A step without an estimate would reserve the whole budget, and run alone."""
    free = dict.fromkeys(sorted(limited_meters() - COUNTED), 0)
    cost = fields.get("cost", {})
    estimate = free | cost.get("estimate", {})
    return fields | {"cost": {**cost, "estimate": estimate}} if estimate else fields


class _BodyHandler(InlineHandler):
    def prepare(self, value: Any, attempt: object) -> Callable[[], Any]:
        return functools.partial(self.function, value)


def inline(
    uses: str, identity: Any, args: Any = None, fields: Json | None = None, *, id: str = ""
) -> Call:
    step = {"uses": uses, **({} if args is None else {"args": args}), **_estimated(fields or {})}
    call = Call(uses, f"inline:{uses}", identity, step, lambda output: output, "inline")
    call.id = id
    return call


async def _make(call: Call, body: Body) -> Any:
    async def attempt(given: Any) -> Any:
        return await body(given)

    call.closure = _BodyHandler(attempt, call.name)
    return await make(call)


async def framework_step(id: str, body: Body, context: Any, code: Any = None) -> Any:
    return await _run_step(inline(FRAMEWORK, id, id=id), body, context, code)


async def _run_step(call: Call, body: Body, context: Any = None, code: Any = None) -> Any:
    """Runs the framework's own work as an inline step, and records its changes to `context`."""
    execution = execution_for(call.name)
    state = functools.partial(state_of, execution, code, context)
    access = Access(execution, call.id, state, False, False, False)
    async with access.call(call):
        return await with_changes(
            execution,
            call.id,
            context,
            body,
            functools.partial(_make, call),
            is_blocking=False,
            code=code,
            may_race=lambda: True,
        )
