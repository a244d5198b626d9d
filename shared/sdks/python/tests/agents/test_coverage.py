"""Code that was written for an agent without the adapter keeps its meaning."""

from typing import Any

import agents
import pydantic_ai as ai
import pytest

from frameworks import FRAMEWORKS, openai_model, pydantic_model
from scripted_model import results
from standfast import UsageError
from standfast.openai_agents import Runner
from standfast.testing import crash_test, replay, run_task
from world import World


def refunding(world: World) -> dict[str, str]:
    return {"prompt": world.model.script([("refund", {})], results)}


def plain_agent(world: World, framework: str, tool: Any) -> Any:
    async def run(prompt: str) -> Any:
        if framework == "pydantic_ai":
            first = ai.Agent(pydantic_model(world.model.url), tools=[ai.Tool(tool, name="refund")])
            return (await first.run(prompt)).output
        tools: Any = [agents.function_tool(tool, name_override="refund")]
        second = agents.Agent("shop", model=openai_model(world.model.url), tools=tools)
        return (await agents.Runner.run(second, prompt)).final_output

    return world.task(run)


def paying(world: World) -> Any:
    @world.app.step(effect="irreversible", approval=True)
    async def pay() -> str:
        return "paid"

    async def refund() -> str:
        return await pay()

    return refund


@pytest.mark.parametrize("framework", FRAMEWORKS)
def test_a_journal_without_the_agents_calls_replays(world: World, framework: str) -> None:
    tool = paying(world)
    run = run_task(world.task(lambda _: tool()), refunding(world), approvals={"pay": True})
    task = plain_agent(world, framework, tool)
    journal: Any = {**run.journal, "runtime": 1, "function": task.name}
    for entry in journal["entries"]:
        del entry["hint"]
    replay(task, journal)


@pytest.mark.parametrize("framework", FRAMEWORKS)
def test_a_tool_can_call_steps(world: World, framework: str) -> None:
    task = plain_agent(world, framework, paying(world))
    run = crash_test(task, refunding(world), approvals={"pay": True})
    assert (run.output, [it.name for it in run.effects]) == ("paid", ["pay"])


@pytest.mark.parametrize("framework", FRAMEWORKS)
def test_a_finished_tool_may_begin_to_call_steps(world: World, framework: str) -> None:
    run = run_task(plain_agent(world, framework, lambda: "paid"), refunding(world))
    task = plain_agent(world, framework, paying(world))
    journal: Any = {**run.journal, "function": task.name}
    replay(task, journal)


def guarded(world: World) -> agents.Agent[Any]:
    tool = agents.function_tool(lambda: "paid", name_override="refund", needs_approval=True)
    return agents.Agent("shop", model=openai_model(world.model.url), tools=[tool])


async def reject_all(result: agents.RunResult) -> Any:
    state = result.to_state()
    for item in result.interruptions:
        state.reject(item, rejection_message="too much")
    return (await Runner.run(result.last_agent, state, interruptions=True)).final_output


def test_code_that_handles_interruptions_decides(world: World) -> None:
    async def run(prompt: str) -> Any:
        return await reject_all(await Runner.run(guarded(world), prompt, interruptions=True))

    assert run_task(world.task(run), refunding(world)).output == "too much"


def test_bypassed_code_is_reported(world: World) -> None:
    def start(runner: Any, **options: Any) -> Any:
        async def run(prompt: str) -> Any:
            return len(vars(await runner.run(guarded(world), prompt, **options))["interruptions"])

        return run_task(world.task(run), refunding(world), approvals={"refund": True}).output

    with pytest.raises(UsageError, match="interruptions=True"):
        start(agents.Runner)
    assert start(Runner) == 0


def test_code_that_handles_deferred_approvals_decides(world: World) -> None:
    tool = ai.Tool(lambda: "paid", name="refund", requires_approval=True)
    outputs: Any = [str, ai.DeferredToolRequests]
    shop: Any = ai.Agent(pydantic_model(world.model.url), tools=[tool], output_type=outputs)

    async def run(prompt: str) -> Any:
        first = await shop.run(prompt)
        decided, history = first.output.build_results(approve_all=True), first.all_messages()
        return (await shop.run(message_history=history, deferred_tool_results=decided)).output

    assert run_task(world.task(run), refunding(world)).output == "paid"
