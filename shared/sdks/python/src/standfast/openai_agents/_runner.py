"""Runs agents so that their models, tools and sessions make steps."""

from __future__ import annotations

import asyncio
import contextlib
import inspect
from collections.abc import AsyncIterator, Iterator, Mapping
from typing import Any, cast

import agents
from agents import Agent, FunctionTool, RunResult, RunResultStreaming, RunState, TResponseInputItem
from agents.run import (
    AgentRunner,
    CallModelData,
    ModelInputData,
    get_default_agent_runner,
    set_default_agent_runner,
)
from agents.tool_context import ToolContext

from .._agents.metering import is_metered
from .._agents.nesting import in_agent
from .._agents.openai_hook import is_implicit
from .._agents.runs import check_outside_task, predates_coverage
from .._agents.transcripts import ToPrompt
from .._codec.exceptions import FAILURE
from .._functions.execution import Execution
from .._worker.state import AttemptState, current, setting
from ..definitions import Step, Task
from ..errors import StandfastError
from ..types import Json, StepOptions
from ._handoffs import cover_handoffs
from ._internals import item_lists
from ._interruptions import Decided
from ._runs import AgentRun, active, current_run
from ._session_classes import cover_session_classes, durable_session
from ._tools import definition_tool, note_sensitive_fields
from ._transcripts import PROVIDER_OPTIONS, AgentTranscript
from ._turns import configure, extend, run_config

Input = str | list[TResponseInputItem] | RunState[Any]

_OWN_OPTIONS = ("model_step", "tool_steps", "to_prompt", "auxiliary", "interruptions")
_IMPLICIT = "_is_implicit"
_SDK_OPTIONS = inspect.signature(agents.Runner.run)


class Runner:
    """A replacement for `agents.Runner`, with the same arguments and a few more.

    Inside a task, each model call and tool call is a step. Inside a step, the model calls are only
    metered. Elsewhere nothing changes.

    `model_step` has the step options of model calls. `tool_steps` has those of tools by name, for
    tools that cannot use `step_options`, such as those of MCP servers.

    A tool with `needs_approval` waits for a Standfast approval. With `interruptions`, or with a
    `RunState` as its input, the run returns its interruptions for the task's code to decide.

    In a conversation, a run with a list of items or a session takes the steering messages, unless
    it is `auxiliary`. `to_prompt` converts a message that is not a prompt already.
    """

    @staticmethod
    async def run(
        starting_agent: Agent[Any],
        input: Input,
        *,
        model_step: StepOptions | None = None,
        tool_steps: Mapping[str, StepOptions] | None = None,
        to_prompt: ToPrompt | None = None,
        auxiliary: bool = False,
        interruptions: bool | None = None,
        **options: Any,
    ) -> RunResult:
        if current.get() is None:
            _refuse_guards(tool_steps)
            return await agents.Runner.run(starting_agent, input, **options)
        run = _begin(starting_agent, input, options, model_step, tool_steps, interruptions)
        with _unwrapped(), _ending(run), _activated(run, options):
            if run and not auxiliary:
                _join_turn(run, starting_agent, input, options, to_prompt)
            with setting(in_agent, True):
                result = await install().run(starting_agent, input, **options)
        if run and result.raw_responses:
            run.check_substitutes()
            _complete(run, result)
        if run and run.transcript:
            run.transcript.complete(result)
        return result

    @staticmethod
    def run_sync(starting_agent: Agent[Any], input: Input, **options: Any) -> RunResult:
        if current.get() is None:
            _refuse_guards(options.get("tool_steps"))
            own = {k: v for k, v in options.items() if k not in _OWN_OPTIONS}
            return agents.Runner.run_sync(starting_agent, input, **own)
        return asyncio.run(Runner.run(starting_agent, input, **options))

    @staticmethod
    def run_streamed(
        starting_agent: Agent[Any],
        input: Input,
        *args: Any,
        model_step: StepOptions | None = None,
        tool_steps: Mapping[str, StepOptions] | None = None,
        to_prompt: ToPrompt | None = None,
        auxiliary: bool = False,
        interruptions: bool | None = None,
        **options: Any,
    ) -> RunResultStreaming:
        """Clients get the deltas from `handle.stream()`, and the task after each response."""
        if current.get() is None:
            _refuse_guards(tool_steps)
            return agents.Runner.run_streamed(starting_agent, input, *args, **options)
        names = list(inspect.signature(agents.Runner.run_streamed).parameters)[2:]
        options.update(zip(names, args, strict=False))
        run = _begin(starting_agent, input, options, model_step, tool_steps, interruptions)
        with _activated(run, options):
            if run and not auxiliary:
                _join_turn(run, starting_agent, input, options, to_prompt)
            with setting(in_agent, True):
                result = install().run_streamed(starting_agent, input, **options)
        _unwrap_stream_errors(result)
        if run and result.run_loop_task:
            result.run_loop_task.add_done_callback(lambda _: _complete(run, result))
            result.run_loop_task.add_done_callback(lambda _: run.end())
            if run.transcript:
                following = run.transcript.follow(result, result.run_loop_task)
                result.run_loop_task = asyncio.create_task(following)
        return result


def _refuse_guards(tool_steps: Mapping[str, StepOptions] | None) -> None:
    for name, options in (tool_steps or {}).items():
        check_outside_task(f"tool {name}", options)


class _DefaultRunner(AgentRunner):
    """Receives the runs of `agents.Runner`, including those of `Agent.as_tool`."""

    def __init__(self, inner: AgentRunner) -> None:
        self.inner = inner

    def _call(self, method: str, agent: Any, input: Any, options: Json) -> Any:
        # A step of an application that does not import the adapter may report its own cost.
        is_plain = is_implicit.is_set() and isinstance(current.get(), AttemptState)
        if current.get() is None or is_metered() or (is_plain and not in_agent.get()):
            return getattr(self.inner, method)(agent, input, **options)
        if _is_uncovered(options):
            return getattr(self.inner, method)(agent, input, **options)
        given = {k: v for k, v in options.items() if k not in PROVIDER_OPTIONS or v}
        return getattr(Runner, method)(agent, input, **given, **{_IMPLICIT: True})

    async def run(self, starting_agent: Any, input: Any, **options: Any) -> Any:
        with _outside_run(options):
            return await self._call("run", starting_agent, input, options)

    def run_sync(self, starting_agent: Any, input: Any, **options: Any) -> Any:
        with _outside_run(options):
            return self._call("run_sync", starting_agent, input, options)

    def run_streamed(self, starting_agent: Any, input: Any, **options: Any) -> Any:
        with _outside_run(options):
            return self._call("run_streamed", starting_agent, input, options)


def _is_uncovered(options: Json) -> bool:
    return predates_coverage() and not _sub_agent_run(options)


@contextlib.contextmanager
def _outside_run(options: Json) -> Iterator[None]:
    """Keeps an uncovered agent, such as a guardrail's, from joining the run around it."""
    with contextlib.ExitStack() as stack:
        if _is_uncovered(options):
            stack.callback(active.reset, active.set(None))
            stack.callback(run_config.reset, run_config.set(None))
        yield


def _sub_agent_run(options: Json) -> AgentRun | None:
    """Returns the run that a tool has prepared for its agent."""
    run, is_of_tool = current_run(), isinstance(options.get("context"), ToolContext)
    return run if run and run.is_sub_agent and not run.has_begun and is_of_tool else None


def install() -> AgentRunner:
    """Makes `agents.Runner` durable in a task, and returns the runner that does the work."""
    runner = get_default_agent_runner()
    if not isinstance(runner, _DefaultRunner):
        set_default_agent_runner(runner := _DefaultRunner(runner))
        extend(Agent)
        cover_session_classes()
        cover_handoffs()
    return runner.inner


def as_tool(
    target: Agent[Any] | Step[..., Any] | Task[..., Any],
    tool_name: str | None = None,
    tool_description: str | None = None,
    **options: Any,
) -> FunctionTool:
    """Makes a tool of an agent, an `@app.step`, or an `@app.task`, which runs as a child task.

    An agent's calls are steps of the calling task, and `options` are those of `Agent.as_tool`.
    Otherwise they are those of `function_tool`.
    """
    if not isinstance(target, Agent):
        return definition_tool(target, tool_name, tool_description, options)
    return target.as_tool(tool_name, tool_description, **options)


def _begin(
    agent: Agent[Any],
    input: Input,
    options: Json,
    model_step: Any,
    tool_steps: Any,
    interrupts: bool | None,
) -> AgentRun | None:
    is_of_sdk = options.pop(_IMPLICIT, False)
    _SDK_OPTIONS.bind(agent, input, **options)  # An `AgentRunner` ignores unknown options.
    if not isinstance(current.get(), Execution):
        return None
    is_resumed = isinstance(input, RunState)
    if not (run := _sub_agent_run(options)):
        prompt, steps = None if is_resumed else input, (model_step or {}, tool_steps or {})
        run = AgentRun(agent.name, prompt, *steps, interrupts=interrupts or is_resumed)
        run.is_implicit = is_of_sdk
    note_sensitive_fields(run, agent)
    run.has_begun = True
    run.has_model = run.has_tools = is_resumed  # It can call tools, and end, without a new turn.
    return run


def _complete(run: AgentRun, result: RunResult | RunResultStreaming) -> None:
    if run.is_implicit and run.order.resumes and not (run.is_sub_agent or result.interruptions):
        result.interruptions = Decided()
    for items in item_lists(result):
        items[:] = run.order.sorted(items)


def _join_turn(
    run: AgentRun, agent: Agent[Any], input: Input, options: Json, to_prompt: ToPrompt | None
) -> None:
    if not AgentTranscript.applies(input, options):
        return
    transcript = run.transcript = AgentTranscript(agent, input, options, to_prompt)
    given = options["run_config"].call_model_input_filter

    async def steer(data: CallModelData[Any]) -> ModelInputData:
        if current_run() is run:  # Sub-agents inherit the filter.
            data.model_data.input = await transcript.steer(data.model_data.input, data.context)
        filtered = given(data) if given else data.model_data
        return cast(ModelInputData, await filtered if inspect.isawaitable(filtered) else filtered)

    options["run_config"].call_model_input_filter = steer


@contextlib.contextmanager
def _activated(run: AgentRun | None, options: Json) -> Iterator[None]:
    """Also replaces the configuration and the session in `options`."""
    with setting(active, run), setting(run_config, config := configure(options.get("run_config"))):
        options["run_config"] = config
        if options.get("session") is not None:
            options["session"] = durable_session(options["session"])
        yield


@contextlib.contextmanager
def _ending(run: AgentRun | None) -> Iterator[None]:
    try:
        yield
    except Exception as error:
        if run and run.transcript:
            run.transcript.error = error
        raise
    finally:
        if run:
            run.end()


@contextlib.contextmanager
def _unwrapped() -> Iterator[None]:
    """The SDK wraps a tool's exception, whose class decides whether the task is retried."""
    try:
        yield
    except agents.UserError as error:
        if isinstance(cause := error.__cause__, StandfastError):
            raise cause from cause.__cause__
        if failure := getattr(cause, FAILURE, None):
            vars(error)[FAILURE] = failure
        raise


def _unwrap_stream_errors(result: RunResultStreaming) -> None:
    original: Any = result.stream_events

    async def stream_events() -> AsyncIterator[Any]:
        with _unwrapped():
            async with contextlib.aclosing(original()) as events:
                async for event in events:
                    yield event

    vars(result)["stream_events"] = stream_events
