"""The features that only Pydantic AI has."""

import asyncio
import json
import subprocess
import sys
from pathlib import Path
from typing import Any

import pytest
from fastmcp.client.transports import StdioTransport
from pydantic import BaseModel
from pydantic_ai import (
    Agent,
    ApprovalRequired,
    FunctionToolset,
    ImageGenerationTool,
    ModelRetry,
    RunContext,
    Tool,
    ToolReturn,
)
from pydantic_ai.capabilities import ModelFallback, NativeTool
from pydantic_ai.exceptions import ModelHTTPError
from pydantic_ai.mcp import MCPToolset
from pydantic_ai.toolsets import DynamicToolset

from frameworks import pydantic_model
from harness import PATIENCE_SECONDS, PROGRAM
from pydantic_cases import APIS, Counter, Stock
from scripted_model import Answer, Failure, output_limit, results
from standfast import TaskBlocked, wait_for_signal
from standfast._agents import prices
from standfast.pydantic_ai import Durability
from standfast.testing import run_task
from standfast.usage import set_fee
from world import World

IRREVERSIBLE = {"standfast": {"effect": "irreversible"}}


def build(world: World, **options: Any) -> Agent[None, Any]:
    options.setdefault("capabilities", [Durability()])
    return Agent(pydantic_model(world.model.url), **options)


def start(world: World, agent: Agent[None, Any], *turns: Any, **options: Any) -> Any:
    async def run(prompt: str) -> Any:
        return (await agent.run(prompt)).output

    return world.start(run, world.model.script(*turns), **options)


def test_an_mcp_tool_is_a_step_with_an_approval(world: World, tmp_path: Path) -> None:
    ledger, script = tmp_path / "ledger", Path(__file__).with_name("mcp_server.py")
    transport = StdioTransport(sys.executable, ["-B", str(script), str(ledger)])
    server = MCPToolset(transport, id="shop", init_timeout=PATIENCE_SECONDS)
    shop = server.approval_required().prefixed("shop")
    durability: Any = Durability(tool_steps={"shop_order": {"effect": "irreversible"}})
    agent = build(world, toolsets=[shop], capabilities=[durability])
    lease = {"tools": ["model", "agent", "shop_order"]}
    handle = start(world, agent, [("shop_order", {"item": "tea"})], results, lease=lease)
    world.answer(handle, "approval", "modify", input={"item": "milk"})
    assert world.finish(handle) == "ordered milk"
    world.rewind(handle, "model-2")
    assert (world.finish(handle), ledger.read_text()) == ("ordered milk", "milk\n")


def test_an_effect_that_declines_has_no_receipt(world: World) -> None:
    agent = build(world)

    @agent.tool(metadata=IRREVERSIBLE)
    async def pay(ctx: RunContext[None], cents: int) -> str:
        if cents < 0:
            raise ModelRetry("use a positive amount")
        if not ctx.tool_call_approved:
            raise ApprovalRequired
        return f"paid {cents}"

    handle = start(world, agent, [("pay", {"cents": -1})], [("pay", {"cents": 5})], results)
    world.answer(handle, "approval", "approve")
    answer = world.finish(handle)
    assert "use a positive amount" in answer and answer.endswith("| paid 5")
    statuses = [status for id, status in world.steps(handle).items() if id.startswith("pay")]
    assert statuses == ["failed", "failed", "succeeded"]


def test_a_timeout_makes_an_effect_uncertain(world: World) -> None:
    agent = build(world)

    @agent.tool_plain(metadata=IRREVERSIBLE, timeout=0.01)
    async def pay() -> None:
        await asyncio.Event().wait()

    world.hold(start(world, agent, [("pay", {})]), "uncertain_effect")


def test_an_approver_can_change_a_model_argument(world: World) -> None:
    class Refund(BaseModel):
        cents: int

    agent = build(world)

    @agent.tool_plain(requires_approval=True)
    async def refund(request: Refund) -> Refund:
        return Refund(cents=request.cents)

    handle = start(world, agent, [("refund", {"cents": 9})], results)
    shown = world.answer(handle, "approval", "modify", input={"request": {"cents": 5}})
    assert shown["question"]["asked"]["input"] == {"request": {"cents": 9}}
    assert world.finish(handle) == '{"cents":5}'


def test_a_tool_in_the_task_needs_its_approval_and_runs_a_sub_agent(world: World) -> None:
    agent, helper = build(world), build(world, name="helper")

    @agent.tool_plain(durable=False, requires_approval=True)
    async def ask(question: str) -> str:
        return str((await helper.run(question)).output)

    call = [("ask", {"question": world.model.script("42")})]
    handle = start(world, agent, call, call, results)
    world.answer(handle, "approval", "reject")
    world.answer(handle, "approval", "approve")
    assert world.finish(handle) == "An approver rejected this call. | 42"
    assert "ask-2.model-1" in world.steps(handle)


def test_a_dynamic_toolset_makes_one_step_for_each_call(world: World) -> None:
    tools = FunctionToolset[None](id="inner")

    @tools.tool_plain(requires_approval=True, metadata=IRREVERSIBLE)
    async def pay(cents: int) -> int:
        return cents

    agent = build(world, toolsets=[DynamicToolset(lambda _: tools, id="outer")])
    handle = start(world, agent, [("pay", {"cents": 5})], results)
    world.answer(handle, "approval", "modify", input={"cents": "4"})
    assert world.finish(handle) == "4"
    assert [id for id in world.steps(handle) if "pay" in id] == ["pay-1"]


def test_model_errors_reach_fallbacks_and_the_code(world: World) -> None:
    spare = pydantic_model(world.model.url, "spare")
    durability: Any = Durability(models={"spare": spare})
    agent = build(world, capabilities=[ModelFallback(spare), durability])
    handle = start(world, agent, lambda r: "spare" if r["model"] == "spare" else Failure(503))
    assert world.finish(handle) == "spare"

    async def catching(prompt: str) -> int:
        try:
            await build(world).run(prompt)
        except ModelHTTPError as error:
            return error.status_code
        return 200

    assert world.finish(world.start(catching, world.model.script(Failure(404)))) == 404


def test_run_stream_and_run_sync(world: World) -> None:
    agent = build(world)

    @agent.tool_plain
    def echo(text: str) -> str:
        return text

    @world.app.task
    def blocking(prompt: str) -> Any:
        return agent.run_sync(prompt).output

    async def streaming(prompt: str) -> Any:
        async with agent.run_stream(prompt) as result:
            return await result.get_output()

    prompt = world.model.script([("echo", {"text": "hi"})], results)
    for handle in (world.start(streaming, prompt), blocking.start(prompt)):
        assert world.finish(handle) == "hi"
        assert list(world.steps(handle)) == ["model-1", "echo-1", "model-2"]


def streaming(agent: Agent[None, Any]) -> Any:
    async def run(prompt: str) -> Any:
        async with agent.run_stream(prompt) as result:
            return await result.get_output()

    return run


@pytest.mark.parametrize("api", APIS)
def test_a_stream_that_ends_early_is_retried(world: World, api: str) -> None:
    text = "The whole reply, in many deltas."
    replies = [Answer(text, ends_early=True), Answer(text)]
    durability: Any = Durability(model_step={"retry": {"backoff": "1ms"}})
    agent = Agent(APIS[api](world.model.url), capabilities=[durability])
    handle = world.start(streaming(agent), world.model.script(lambda _: replies.pop(0)))
    assert (world.finish(handle), replies) == (text, [])


def test_a_stream_stores_its_text_once(world: World) -> None:
    text = "word " * 800
    handle = world.start(streaming(build(world)), world.model.script(text))
    assert world.finish(handle) == text
    assert len(json.dumps(world.client.step(handle.id, "model-1")["output"])) < 3 * len(text)


def test_a_streamed_reply_that_the_budget_cut_is_not_returned(world: World) -> None:
    prompt = world.model.script(Answer("A long reply.", output_tokens=12_000))
    run = streaming(Agent(APIS["chat"](world.model.url)))
    handle = world.start(run, prompt, lease={"limits": {"usd": 0.1}})
    world.answer(handle, "limit", "grant")
    assert world.finish(handle) == "A long reply."
    assert [bool(output_limit(it)) for it in world.model.requests[prompt]] == [True, False]


def test_an_uncaught_exception_blocks_the_task_until_a_retry(world: World) -> None:
    agent, errors = build(world), [KeyError("first"), KeyError("last")]

    @agent.tool_plain(metadata={"standfast": {"retry": {"max_attempts": 2, "backoff": "1ms"}}})
    async def read() -> str:
        if errors:
            raise errors.pop(0)
        return "found"

    handle = start(world, agent, [("read", {})], results)
    with pytest.raises(TaskBlocked, match="last"):
        world.finish(handle)
    world.retry(handle)
    assert world.finish(handle) == "found"


def test_a_custom_tool_has_an_effect_whose_undo_gets_the_return_value(world: World) -> None:
    undone = []

    @world.app.step
    def restock(stock: Stock) -> None:
        undone.append(stock)

    async def work(number: int) -> Any:
        return ToolReturn(Stock(left=number), metadata="private")

    durability: Any = Durability(tool_steps={"count": {"effect": "checkable", "undo": restock}})
    agent = build(world, toolsets=[Counter(work)], capabilities=[durability])
    handle = start(world, agent, [("count", {})], results)
    first = world.finish(handle)
    world.rewind(handle, "model-1", undo=["count-1"])
    assert (world.finish(handle), undone) == (first, [Stock(left=1)])


def test_a_custom_tool_that_was_only_admitted_still_replays(world: World) -> None:
    """Earlier releases recorded custom tools as they still record those that opt out."""

    async def work(number: int) -> int:
        return number

    toolsets = [Counter(work).with_metadata(standfast=False)]

    async def run(prompt: str) -> Any:
        result = await build(world, toolsets=toolsets).run(prompt)
        await wait_for_signal("resume")
        return result.all_messages()[2].parts[0].__dict__["content"]

    handle = world.start(run, world.model.script([("count", {})], results))
    world.suspended(handle)
    toolsets[0] = Counter(work).with_metadata()
    handle.signal("resume")
    assert world.finish(handle) == 1


def test_a_file_in_the_form_of_earlier_releases_is_still_a_file(world: World) -> None:
    agent = build(world)

    @agent.tool_plain(metadata=IRREVERSIBLE)
    async def photograph() -> None:
        raise ConnectionError

    handle = start(world, agent, [("photograph", {})], results)
    stored = {"kind": "binary", "data": "eA==", "media_type": "image/png"}
    world.answer(handle, "uncertain_effect", "happened", receipt=stored)
    assert world.finish(handle).startswith("See file")


LATE_IMPORT = """
import sys
from standfast import App
from standfast.testing import run_task

app = App()
assert "pydantic_ai" not in sys.modules

@app.task
async def job():
    from pydantic_ai import Agent, Tool

    pay = Tool(lambda: 1, name="pay", metadata={"standfast": {"approval": True}})
    return (await Agent("test", tools=[pay]).run("Pay")).output

print(run_task(job, {}, approvals={"pay": False}).output)
"""


def test_an_agent_is_covered_without_importing_the_adapter(world: World) -> None:
    with world.python("-c", LATE_IMPORT) as process:
        assert "An approver rejected this call" in process.communicate()[0]


def test_an_unhandled_exception_of_a_tool_can_be_retried(world: World) -> None:
    stock: list[str] = []
    tools: Any = [
        Tool(lambda: stock[0], name="take", metadata={"standfast": {"retry": 1}}),
        Tool(lambda: "paid", name="pay", metadata={"standfast": {"approval": True}}),
    ]
    handle = start(world, build(world, tools=tools), [("take", {}), ("pay", {})], results)
    assert "IndexError" in str(world.hold(handle, "failures"))
    stock.append("tea")
    world.retry(handle)
    world.answer(handle, "approval", "approve")
    assert world.finish(handle) == "tea | paid"


def test_a_correction_keeps_a_tools_changes(world: World) -> None:
    async def discount(ctx: RunContext[Any]) -> str:
        assert ctx.metadata
        ctx.deps["price"], ctx.metadata["coupon"] = 80, "used"
        ctx.usage.requests += 5
        return "old"

    agent: Any = build(world, tools=[discount])

    async def run(prompt: str) -> Any:
        result = await agent.run(prompt, deps=(deps := {"price": 100}), metadata={"id": 1})
        return [result.output, deps, result.metadata, result.usage.requests]

    handle = world.start(run, world.model.script([("discount", {})], results))
    changes = [{"price": 80}, {"id": 1, "coupon": "used"}, 7]
    assert world.finish(handle) == ["old", *changes]
    command = [PROGRAM, "correct", handle.id, "--output", 'discount-1="new"', "--yes"]
    subprocess.run(command, cwd=world.server.folder.name, check=True, capture_output=True)
    assert world.finish(handle) == ["new", *changes]


@pytest.mark.parametrize("count", [0, 2])
def test_only_the_hosted_calls_that_ran_are_charged(
    world: World, count: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(prices, "_fees", {})
    set_fee("image_generation", 0.25)
    model = pydantic_model(world.model.url, responses_api=True)
    agent = Agent(model, capabilities=[NativeTool(ImageGenerationTool())])
    images = [
        {"type": "image_generation_call", "id": f"i{n}", "status": "completed"}
        for n in range(count)
    ]

    async def run(prompt: str) -> str:
        return (await agent.run(prompt)).output

    task = world.task(run, lease={"limits": {"usd": 1000}})
    prompt = world.model.script(Answer("done", items=images))
    assert run_task(task, {"prompt": prompt}).cost["usd"] == 0.02 + count * 0.25
