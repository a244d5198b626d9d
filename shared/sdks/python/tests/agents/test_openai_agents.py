"""The features that only the OpenAI Agents SDK has."""

import asyncio
import re
import sys
import uuid
from pathlib import Path
from typing import Any
from unittest.mock import Mock

import agents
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

from frameworks import MODEL, Spec, client, openai_model, with_openai_agents
from harness import PATIENCE_SECONDS
from scripted_model import Answer, Failure, Raw, results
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
    # If the server starts slowly, the client's discovery times out, and that timer is recorded.
    steps = [step for step in world.steps(handle) if not step.startswith("asyncio.events-")]
    assert steps == ["model-1", "order-1", "model-2"]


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


def test_a_tool_that_would_bypass_the_journal_is_refused(world: World) -> None:
    with pytest.raises(TaskBlocked, match="would repeat a ComputerTool"):
        world.finish(start(world, build(world, tools=[agents.ComputerTool(Mock(agents.Computer))])))


@pytest.mark.parametrize(
    ("kind", "field", "tool"),
    [("shell", "commands", agents.ShellTool), ("local_shell", "command", LocalShellTool)],
)
def test_an_approver_edits_and_rejects_commands(
    world: World, kind: str, field: str, tool: Any
) -> None:
    def turn(request: Any) -> Any:
        if outputs := [it["output"] for it in request["input"] if "output" in it]:
            return str(outputs)
        action = {field: ["ls"]} | ({} if kind == "shell" else {"type": "exec", "env": {}})
        call = {"type": f"{kind}_call", "status": "completed", "action": action}
        return Answer(items=[{**call, "id": id, "call_id": id} for id in "ab"])

    shell = tool(lambda it: f"ran {getattr(it.data.action, field)[0]}")
    model = openai_model(world.model.url, responses_api=True)
    agent = Agent[None]("agent", model=model, tools=[shell])
    handle = start(world, agent, turn, turn, tool_steps={kind: {"approval": True}})
    action = world.client.step(handle.id, world.hold(handle, "approval")["hold"]["step"])["input"]
    world.answer(handle, "approval", "modify", input={**action, field: ["pwd"]})
    world.answer(handle, "approval", "reject")
    assert re.fullmatch(".*ran pwd.*An approver rejected.*", world.finish(handle))


def test_a_fork_inherits_changes_and_draws_new_values_afterwards(world: World) -> None:
    async def run(prompt: str) -> Any:
        ids = [uuid.uuid4().hex]

        @function_tool
        def draw(run: agents.RunContextWrapper[list[str]]) -> None:
            ids.append(uuid.uuid4().hex)
            run.context.append(uuid.uuid4().hex)

        agent: Agent[Any] = build(world, tools=[draw])
        result = await Runner.run(agent, prompt, context=[])
        return [*ids, *result.context_wrapper.context, uuid.uuid4().hex]

    handle = world.start(run, world.model.script([("draw", {})], [("draw", {})], "done"))
    first = world.finish(handle)
    second = world.finish(world.client.task(world.client.fork(handle.id, "draw-1")["id"]))
    same = [one == other for one, other in zip(first, second, strict=True)]
    assert same == [True, True, False, True, False, False]


def test_a_stream_that_is_done_without_a_finish_reason_is_retried(world: World) -> None:
    half = {"id": "c", "created": 1, "choices": [{"index": 0, "delta": {"content": "one"}}]}
    events: list[Any] = [half, "[DONE]"]
    replies: list[Any] = ["one two", Raw(events)]
    run = with_openai_agents(Spec(world.model.url, stream=True))
    assert world.finish(world.start(run, world.model.script(lambda _: replies.pop()))) == "one two"


LATE_IMPORT = """
import sys
from standfast import App

app = App(queue=sys.argv[2])

import agents, openai

agents.set_tracing_disabled(True)
client = openai.AsyncOpenAI(base_url=sys.argv[1], api_key="test")
agent = agents.Agent("agent", model=agents.OpenAIChatCompletionsModel("gpt-4o", client))

@app.task
async def ask(prompt: str) -> str:
    return (await agents.Runner.run(agent, prompt)).final_output

app.run()
"""


def test_an_agent_is_covered_without_importing_the_adapter(world: World) -> None:
    @world.app.task
    async def ask(prompt: str) -> str:
        raise AssertionError("the other process serves this")

    handle = ask.start(world.model.script("hi"))
    with world.python("-c", LATE_IMPORT, world.model.url, world.queue):
        assert world.finish(handle, 3 * PATIENCE_SECONDS) == "hi"
    assert list(world.steps(handle)) == ["model-1"]


def test_the_sdks_own_runner_and_sub_agents_keep_their_approvals(world: World) -> None:
    agent = build(world, tools=[build(world, tools=[pay]).as_tool("billing", "Pays.")])

    async def run(prompt: str) -> Any:
        config = RunConfig(tool_error_formatter=lambda it: f"{it.kind}: {it.default_message}")
        return (await agents.Runner.run(agent, prompt, run_config=config)).final_output

    question = world.model.script([("pay", {"cents": 5})], results)
    handle = world.start(run, world.model.script([("billing", {"input": question})], results))
    assert world.answer(handle, "approval", "reject")["hold"]["step"] == "billing-1.pay-1"
    assert world.finish(handle) == "approval_rejected: An approver rejected this call."


@pytest.mark.parametrize("responses_api", [False, True])
def test_a_stream_that_ends_early_is_retried(world: World, responses_api: bool) -> None:
    text = "one two three four five six"
    replies = [Answer(text), Answer(text, ends_early=True)]
    run = with_openai_agents(Spec(world.model.url, stream=True, responses_api=responses_api))
    assert world.finish(world.start(run, world.model.script(lambda _: replies.pop()))) == text
    assert not replies


def test_the_price_is_that_of_the_tier_that_served_the_request(world: World) -> None:
    usage = {"prompt_tokens": 1000}
    reply = Answer("hi", output_tokens=1000, usage=usage, fields={"service_tier": "priority"})
    handle = start(world, Agent("agent", model=openai_model(world.model.url, "gpt-5.2")), reply)
    world.finish(handle)
    assert world.spent(handle)["usd"] == 0.0315


def test_a_request_with_hosted_mcp_tools_is_not_repeated(world: World) -> None:
    tool = agents.HostedMCPTool({"type": "mcp", "server_label": "shop"})
    model, replies = openai_model(world.model.url, responses_api=True), ["done", Failure(500)]
    handle = start(world, Agent("agent", model=model, tools=[tool]), lambda _: replies.pop())
    with pytest.raises(TaskBlocked, match="scripted failure"):
        world.finish(handle)
    assert replies == ["done"]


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
