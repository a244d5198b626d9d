"""The operations that are available inside a task.

Await them in an async task. In a synchronous task they block, and `standfast.sync` exports them
with the matching types.
"""

from __future__ import annotations

import asyncio
import contextlib
import os
from collections.abc import Awaitable, Callable, Coroutine, Iterator, Mapping, Sequence
from datetime import datetime, timezone
from random import SystemRandom
from typing import Any, NoReturn, cast, overload
from uuid import UUID, uuid4

from typing_extensions import TypeVar, Unpack

from ._client.continuations import CONTINUED_AS
from ._client.plans import FUNCTION_OPTIONS, NO_INPUT, business_key, duration_field
from ._codec import clip, encode, pack
from ._functions.acceptance import proposals
from ._functions.calls import Call
from ._functions.clock import unrecorded
from ._functions.context import dispatch, execution_for, make, scopes
from ._functions.handlers import ClosureHandler, InlineHandler
from ._functions.identity import valid_name
from ._functions.steps import child_call, refuse_approval, step_fields
from ._functions.turns import running
from ._functions.values import external_decoder, external_input
from ._worker.state import AttemptState, Returned, current, setting
from .attempt import AsyncAttempt
from .callbacks import AsyncCallback, Callback
from .errors import UsageError
from .feedback import Feedback
from .types import Duration, Json, StepOptions

T = TypeVar("T", default=Any)
Pending = Coroutine[Any, Any, T]

NEXT_ACTION_BYTES_MAX = 1 << 10
"""The server's limit."""

_SCHEMA_TYPES: dict[Any, str] = {str: "string", bool: "boolean", int: "integer", float: "number"}


def _make(call: Call) -> Pending[Any]:
    return cast(Pending[Any], make(call))


def _value(name: str, value: Any, convert: Callable[[Any], Any], **fields: Any) -> Call:
    return Call(name, f"value:{name}", None, {"args": value, **fields}, convert, "value")


def _timer(fields: Json) -> Pending[None]:
    timer = Call("sleep", "timer", None, {"uses": "timer", "with": fields}, lambda _: None)
    return _make(timer.lasts(fields.get("for") or fields["until"]))


def _literal(name: str, text: str) -> str:
    if "${{" in text:
        raise UsageError(f"`{name}` cannot contain a template")
    return text


def _wait_fields(timeout: Duration | None, by: str | Sequence[str] | None) -> Json:
    fields: Json = {} if timeout is None else {"expires": duration_field(timeout)}
    if by is not None:
        fields["by"] = [_literal("by", name) for name in ([by] if isinstance(by, str) else by)]
    return fields


def sleep(duration: Duration) -> Pending[None]:
    """Waits without using a worker. Takes seconds, a string such as `"2d"`, or a `timedelta`."""
    text = _literal("duration", str(duration_field(duration)))
    return _timer({"for": "1ms" if text == "0ms" or text.startswith("-") else text})


def sleep_until(time: datetime) -> Pending[None]:
    """Waits until a time. A naive `datetime` is in the worker's time zone."""
    return _timer({"until": time.astimezone(timezone.utc).isoformat(timespec="milliseconds")})


def wait_for_signal(
    name: str,
    *,
    key: str | None = None,
    timeout: Duration | None = None,
    by: str | Sequence[str] | None = None,
    result_type: type[T] | None = None,
) -> Pending[T]:
    """Returns the payload of the next signal, or raises `Expired` after `timeout`.

    A signal that was sent to this task earlier counts too. `by` lists the permitted senders.

    A signal is consumed when your code receives it. If its wait was cancelled, has timed out, or
    runs in an asyncio task that nothing is awaiting, the signal goes to the next wait with the same
    name, key and permitted senders. If you await the earlier asyncio task afterwards, it waits for
    another signal. Racing waits receive signals in the order in which they were sent.

    A coroutine that receives a signal and returns `None` or a `bool` has consumed it. If it returns
    anything else, the signal is consumed only once you read that result. `continue_as_new` passes
    unread signals on.
    """
    fields = {"name": _literal("name", name), **_wait_fields(timeout, by)}
    key = encode(key, "key")
    step = {"uses": "signal", "with": fields, **({} if key is None else {"args": {"key": key}})}
    wait = Call(f"signal.{name}", f"signal:{name}", key, step, external_decoder(result_type))
    return _make(wait.lasts(fields.get("expires")))


def callback(
    *, timeout: Duration | None = None, result_type: type[T] | None = None
) -> Pending[AsyncCallback[T]]:
    """Creates a URL with which an outside system sends one result to this task.

    Pass its `url` to a step, and then wait with `result()`. `timeout` counts from that wait.
    """
    fields = _wait_fields(timeout, None)
    kind = AsyncCallback if asyncio._get_running_loop() else Callback

    def convert(recorded: Json) -> Any:
        return kind(created.id, recorded, fields, result_type)

    created = Call("callback", "value:callback", None, {}, convert, "value")
    created.fields["kind"] = "callback"
    return _make(created)


def publish(key: str, value: Any) -> Pending[None]:
    """Stores a value that clients read with `handle.published()`. `None` removes it.

    Clients get its plain JSON form, which is never masked. A task's values can have 64 KiB in all.
    """
    key = business_key(key)
    pack(value, Any, key)  # This refuses secrets.
    return _publication("publish", f"publish.{key}", {"values": {key: encode(value, key)}})


def set_labels(labels: Mapping[str, str | None]) -> Pending[None]:
    """Adds or changes labels of this task. `None` removes one."""
    if not isinstance(labels, Mapping):
        raise UsageError('`set_labels` takes a mapping such as {"stage": "review"}')
    return _publication("set_labels", "set_labels", {"labels": encode(labels, "labels")})


def _publication(function: str, name: str, args: Json) -> Pending[None]:
    """Only the name is fingerprinted, so a deployment can change the values."""
    if isinstance(step := current.get(), AttemptState):
        raise UsageError(
            f"`{function}` cannot be recorded inside step {step.claim['step']}; call it in the "
            "task after the step or tool has returned, or stream with `current_attempt().emit`"
        )
    execution, made = execution_for(function), _value(name, args, lambda _: None)
    made.fields["kind"] = "publish"
    pending = _make(made)
    execution.publications.add(made.id)
    return pending


def request_input(
    question: str,
    *,
    schema: Mapping[str, Any] | None = None,
    suggested: Any = None,
    timeout: Duration | None = None,
    by: str | Sequence[str] | None = None,
    result_type: type[T] | None = None,
) -> Pending[T]:
    """Asks a person and returns the answer. Raises `Skipped`, or `Expired` after `timeout`.

    The answer must match the JSON Schema `schema`. Its default is derived from `result_type` if
    that is a Pydantic model, `str`, `bool`, `int` or `float`.
    """
    if schema is None and result_type in _SCHEMA_TYPES:
        schema = {"type": _SCHEMA_TYPES[result_type]}
    elif schema is None:
        schema = getattr(result_type, "model_json_schema", dict)()
    args = {
        "schema": schema,
        **({} if suggested is None else {"suggested": external_input(suggested, "suggested")}),
    }
    fields = {"says": question, **_wait_fields(timeout, by)}
    step = encode({"uses": "input", "with": fields, "args": args}, "request_input")
    wait = Call("input", "input", question, step, external_decoder(result_type))
    return _make(wait.lasts(fields.get("expires")))


def new_messages() -> Pending[list[Any]]:
    """Takes the messages that have arrived during this turn, without waiting for any.

    They get no turns of their own. The list is empty unless the conversation has `busy="steer"`.
    """
    execution, turn = execution_for("new_messages"), running.get()
    if turn and turn.steers:
        return _make(execution.definition.messages_call())
    return cast(Pending[list[Any]], dispatch(execution, asyncio.sleep(0, [])))


def conversation_key() -> str:
    """Returns the key of the conversation whose turn is running. Pass it to steps that need it."""
    execution_for("conversation_key")
    if turn := running.get():
        return turn.key
    raise UsageError("`conversation_key` can only be called inside an @app.conversation")


def propose(result: Any) -> Pending[Feedback | None]:
    """Submits a result to the task's `acceptance`. Returns feedback, or `None` if it is accepted.

    Raises `NotAccepted` if the last round ends with a rejection.
    """
    execution, own = execution_for("propose"), proposals.get()
    if own is None:
        raise UsageError('`propose` needs a task with @app.task(acceptance={"check": …})')
    work = own.propose(execution.definition.pack_result(result, "result"))
    return cast(Pending[Feedback | None], dispatch(execution, work))


def checkpoint(
    name: str,
    *,
    artifacts: Mapping[str, bytes | str | os.PathLike[str]] | None = None,
    next_action: str | None = None,
) -> Pending[None]:
    """Names this point in the task, as a target for a rewind or a fork.

    `artifacts` stores the work so far, by file name. `next_action` tells an operator
    what comes next. `standfast explain` and `standfast checkpoints` show both.
    """
    call = _value(f"checkpoint.{name}", name, lambda _: None, checkpoint=name)
    if artifacts is not None and not isinstance(artifacts, Mapping):
        raise UsageError('`artifacts` takes files by name, such as {"draft.md": text}')
    if artifacts:
        files = dict(artifacts)

        async def upload() -> None:
            attempt = AsyncAttempt(cast(AttemptState, current.get()))
            for file, data in files.items():
                await attempt.artifact(file, data)

        # Only an attempt can upload. Every lease allows the function's own name.
        call.step = {"uses": execution_for("checkpoint").definition.name, "checkpoint": name}
        call.kind, call.closure = "inline", InlineHandler(upload, call.name)
    if next_action is not None:
        call.fields["next_action"] = clip(str(next_action), NEXT_ACTION_BYTES_MAX)
    return _make(call)


@overload
def run_step(
    name: str,
    closure: Callable[[], Awaitable[T]],
    *,
    result_type: type[T] | None = None,
    **options: Unpack[StepOptions],
) -> Pending[T]: ...


@overload
def run_step(
    name: str,
    closure: Callable[[], T],
    *,
    result_type: type[T] | None = None,
    **options: Unpack[StepOptions],
) -> Pending[T]: ...


def run_step(
    name: str, closure: Callable[[], Any], *, result_type: Any = None, **options: Any
) -> Pending[Any]:
    """Runs a closure as a step, in the task's process.

    The result is decoded as `result_type` or the closure's return annotation. The values that it
    captures are not stored, so it cannot have an `approval`: use `@app.step` for that. With an
    `effect`, it is held for an operator wherever Standfast would have to compare its request.

    Its changes to the task's variables are stored with its result, and restored in a replay.
    """
    if not callable(closure):
        raise UsageError('`run_step` takes a function: run_step("name", lambda: work(…))')
    if "queue" in options:
        raise UsageError("a closure cannot run on another `queue`; define it with @app.step")
    if options.keys() & {"concurrency", "rate"}:
        raise UsageError("a closure cannot have `concurrency` or `rate`; define it with @app.step")
    refuse_approval(
        options,
        f"closure {name}",
        f'define `@app.step(name="{name}", approval=True)` on a module-level function, and pass '
        "the values as arguments",
    )
    handler = ClosureHandler(closure, name, result_type)
    step = {"uses": valid_name(name), **step_fields(options)}
    inline = Call(name, f"inline:{name}", None, step, handler.result, "inline")
    inline.closure, inline.is_interruptible = handler, bool(options.get("interruptible"))
    return _make(inline)


def call(
    handler: str,
    args: Any = NO_INPUT,
    *,
    result_type: type[T] | None = None,
    **options: Unpack[StepOptions],
) -> Pending[T]:
    """Calls a handler by name, on any queue and in any language. `args` is its literal input."""
    given = external_input(args, "args")
    step = {"uses": handler, "args": given, **step_fields(options)}
    named = Call(handler, handler, given, step, external_decoder(result_type))
    named.is_interruptible = bool(options.get("interruptible"))
    named.editable = options.get("editable", ())
    return _make(named)


def now() -> Pending[datetime]:
    """Returns the current time in UTC. A replay returns the same value."""
    with unrecorded():
        time = datetime.now(timezone.utc).isoformat()
    return _make(_value("now", time, external_decoder(datetime)))


def random() -> Pending[float]:
    """Returns a random number in [0, 1). A replay returns the same value."""
    with unrecorded():
        number = SystemRandom().random()
    return _make(_value("random", number, float))


def uuid() -> Pending[UUID]:
    """Returns a random UUID. A replay returns the same value."""
    with unrecorded():
        id = str(uuid4())
    return _make(_value("uuid", id, UUID))


def patched(name: str) -> Pending[bool]:
    """Guards a code change: returns false in tasks that passed this point before the change.

    Repeating a name within a scope returns the same value. Outside a task, it returns true.
    """
    if current.get() is None:
        return cast(Pending[bool], asyncio.sleep(0, True) if asyncio._get_running_loop() else True)
    execution = execution_for("patched")
    marker = _value(f"patched.{name}", True, bool)
    marker.path = (*scopes.get(), marker.name)
    marker.id = execution.ids.next(*marker.path)
    key = (*scopes.get(), name)

    async def decide() -> bool:
        del execution.unawaited[marker.id]
        if key not in execution.patches:
            execution.patches[key] = execution.can_mark(marker.id)
            if execution.patches[key]:
                await execution.perform(marker)
        return execution.patches[key]

    work = execution.unawaited[marker.id] = decide()
    return cast(Pending[bool], dispatch(execution, work))


@contextlib.contextmanager
def scope(name: str) -> Iterator[None]:
    """Prefixes the IDs of the calls in a `with` block, and counts them separately."""
    with setting(scopes, (*scopes.get(), str(name))):
        yield


def continue_as_new(*args: Any, **kwargs: Any) -> Pending[NoReturn]:
    """Ends this task and starts its function again with these arguments and an empty journal.

    The new task is the same job: it keeps the lease with its spending, the people, the deadline and
    the unread signals. Handles follow it.
    """
    execution = execution_for("continue_as_new")
    if running.get():
        raise UsageError("a conversation needs no `continue_as_new`: each turn is a new task")
    task = execution.definition
    fields = {k: v for k, v in task.defaults.items() if k in FUNCTION_OPTIONS}
    start = child_call(task.name, fields, task.arguments(args, kwargs), str, detached=True)
    start.kind = "continue"
    execution.identify(start, (*scopes.get(), task.name))

    async def restart() -> None:
        if unread := execution.signals.pass_on():
            start.fields["unread"] = unread
        execution.finish(Returned({CONTINUED_AS: await execution.perform(start)}))
        await execution.halt()

    work = execution.unawaited[start.id] = restart()
    return cast(Pending[NoReturn], dispatch(execution, work))
