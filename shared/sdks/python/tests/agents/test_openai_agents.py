"""The features that only the OpenAI Agents SDK has."""

import asyncio
import sys
from pathlib import Path
from typing import Any

import pytest
from agents import (
    Agent,
    LocalShellTool,
    OpenAIProvider,
    RunConfig,
    SQLiteSession,
    function_tool,
    handoff,
)
from agents.mcp import MCPServerStdio

from frameworks import MODEL, client, openai_model
from harness import PATIENCE_SECONDS
from scripted_model import results
from standfast import TaskBlocked
from standfast.openai_agents import Runner, as_tool, step_options
from world import World


def build(world: World, name: str = "agent", **options: Any) -> Agent[None]:
    return Agent(name=name, model=openai_model(world.model.url), **options)


def start(world: World, agent: Agent[None], *turns: Any, **options: Any) -> Any:
    async def run(prompt: str) -> Any:
        return (await Runner.run(agent, prompt, **options)).final_output

    return world.start(run, world.model.script(*turns))


@function_tool(needs_approval=True)
async def pay(cents: int) -> str:
    return f"paid {cents}"


def test_an_mcp_tool_is_a_step_with_an_approval(world: World, tmp_path: Path) -> None:
    ledger, script = tmp_path / "ledger", Path(__file__).with_name("mcp_server.py")
    program: Any = {"command": sys.executable, "args": ["-B", str(script), str(ledger)]}

    async def run(prompt: str) -> Any:
        async with MCPServerStdio(
            program, require_approval="always", client_session_timeout_seconds=PATIENCE_SECONDS
        ) as shop:
            steps: Any = {"order": {"effect": "irreversible"}}
            result = await Runner.run(build(world, mcp_servers=[shop]), prompt, tool_steps=steps)
            return result.final_output

    handle = world.start(run, world.model.script([("order", {"item": "tea"})], results))
    world.answer(handle, "approval", "modify", input={"item": "milk"})
    assert (world.finish(handle), ledger.read_text()) == ("ordered milk", "milk\n")
    assert list(world.steps(handle)) == ["model-1", "order-1", "model-2"]


def test_handoffs_are_durable_in_both_directions(world: World) -> None:
    triage, billing = build(world, "triage"), build(world, "billing", tools=[pay])
    triage.handoffs.append(handoff(billing))
    billing.handoffs.append(triage)
    turns = [[("transfer_to_billing", {})], [("pay", {"cents": 5})], [("transfer_to_triage", {})]]
    handle = start(world, triage, *turns, "done")
    world.answer(handle, "approval", "approve")
    assert world.finish(handle) == "done"
    assert list(world.steps(handle)) == ["model-1", "model-2", "pay-1", "model-3", "model-4"]


def test_a_sub_agent_as_a_tool_makes_its_own_steps(world: World) -> None:
    agent = build(world, tools=[as_tool(build(world, tools=[pay]), "billing", "Pays.")])
    question = world.model.script([("pay", {"cents": 5})], results)
    handle = start(world, agent, [("billing", {"input": question})], results)
    assert world.answer(handle, "approval", "approve")["hold"]["step"] == "billing-1.pay-1"
    assert world.finish(handle) == "paid 5"


def test_tools_that_would_bypass_the_journal_are_refused(world: World) -> None:
    refused: dict[str, Any] = {
        "standfast.openai_agents.as_tool": build(world).as_tool("helper", "Helps."),
        "would repeat a LocalShellTool": LocalShellTool(lambda _: ""),
    }
    for message, tool in refused.items():
        with pytest.raises(TaskBlocked, match=message):
            start(world, build(world, tools=[tool])).result(PATIENCE_SECONDS)


def test_an_approval_policy_fails_closed(world: World) -> None:
    async def is_large(context: Any, args: Any, id: str) -> bool:
        return bool(args["cents"] == 5000)

    @function_tool(needs_approval=is_large)
    async def refund(cents: int) -> int:
        return cents

    calls = ([("refund", {"cents": cents})] for cents in (5, 5000, "5000"))
    handle = start(world, build(world, tools=[refund]), *calls, results)
    steps = [world.answer(handle, "approval", "approve")["hold"]["step"] for _ in range(2)]
    assert (steps, world.finish(handle)) == (["refund-2", "refund-3"], "5 | 5000 | 5000")


def test_an_approval_shows_the_defaults_that_the_model_omits(world: World) -> None:
    @function_tool(needs_approval=True, strict_mode=False)
    async def refund(order: str, cents: int = 101010) -> int:
        return cents

    handle = start(world, build(world, tools=[refund]), [("refund", {"order": "17"})], results)
    assert "101010" in str(world.answer(handle, "approval", "approve")["question"]["asked"])
    assert world.finish(handle) == "101010"


def test_an_exception_goes_to_the_model_unless_the_tool_has_retries(world: World) -> None:
    runs: list[str] = []

    @function_tool(failure_error_function=lambda _, error: f"failed: {error}")
    def flaky(key: str) -> str:
        runs.append(key)
        if runs.count(key) == 1:
            raise OSError("reset")
        return "fine"

    retried = step_options(retry={"backoff": "1ms"})(flaky)
    for key, tool, answer in (("a", flaky, "failed: reset"), ("b", retried, "fine")):
        handle = start(world, build(world, tools=[tool]), [("flaky", {"key": key})], results)
        assert world.finish(handle) == answer
        world.stop_workers()


def test_a_replay_neither_rereads_nor_rewrites_a_session(world: World, tmp_path: Path) -> None:
    session = SQLiteSession("chat", tmp_path / "sessions.db")
    provider = OpenAIProvider(openai_client=client(world.model.url), use_responses=False)
    agent = Agent[None](name="agent", model=MODEL, tools=[pay])
    options = {"session": session, "run_config": RunConfig(model_provider=provider)}
    handle = start(world, agent, [("pay", {"cents": 5})], results, **options)
    world.suspended(handle)
    world.answer(handle, "approval", "approve")
    assert world.finish(handle) == "paid 5"
    assert len(asyncio.run(session.get_items())) == 4
    assert "model-2" in world.steps(handle)
    session.close()


def test_run_sync(world: World) -> None:
    agent = build(world, tools=[pay])

    @world.app.task
    def blocking(prompt: str) -> Any:
        return Runner.run_sync(agent, prompt).final_output

    handle = blocking.start(world.model.script([("pay", {"cents": 5})], results))
    world.serve()
    world.answer(handle, "approval", "approve")
    assert world.finish(handle) == "paid 5"
