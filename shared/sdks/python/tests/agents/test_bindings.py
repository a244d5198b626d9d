"""Approvals and effects cover the run's data that a tool reads."""

import json
import secrets
import threading
from dataclasses import dataclass, field
from typing import Any

import agents
import pydantic_ai
import pytest
from agents.mcp import MCPServerStdio, MCPUtil
from fastmcp import FastMCP
from mcp import Tool as McpTool
from pydantic_ai.mcp import MCPToolset

from frameworks import FRAMEWORKS, openai_model, pydantic_model
from harness import until
from pydantic_cases import Counter, calls
from scripted_model import Answer, results
from standfast import current_attempt
from standfast.openai_agents import Runner
from standfast.pydantic_ai import Durability
from world import World


@dataclass
class Cart:
    price: int
    api_key: str = field(default_factory=lambda: f"hunter{secrets.token_hex()}")
    lock: Any = field(default_factory=threading.Lock)


class Shop:
    def __init__(self, world: World, framework: str) -> None:
        self.world, self.framework = world, framework
        self.price, self.off = 100, 20
        self.paid: list[int] = []
        self.turns = [calls("discount"), calls("charge")]
        self.discount_step: dict[str, Any] = {}

    def pay(self, price: int) -> int:
        self.paid.append(price)
        return price

    def start(self, source: str, **options: Any) -> Any:
        url, steps = (
            self.world.model.url,
            dict[str, Any](charge=options, discount=self.discount_step),
        )

        async def run(prompt: str) -> Any:
            cart = Cart(self.price)

            def discount() -> None:
                cart.price -= self.off

            def from_deps(ctx: pydantic_ai.RunContext[Cart]) -> int:
                return self.pay(ctx.deps.price)

            def from_context(ctx: agents.RunContextWrapper[Cart]) -> int:
                return self.pay(ctx.context.price)

            def flaky() -> int:
                alias = cart
                alias.price += 5
                if current_attempt().number == 1:
                    raise ConnectionError
                return self.pay(alias.price)

            own: Any = {"closure": lambda: self.pay(cart.price), "flaky": flaky}.get(source)
            if self.framework == "pydantic_ai":
                tools: Any = [discount, pydantic_ai.Tool(own or from_deps, name="charge")]
                durable: Any = [Durability(tool_steps=steps)]
                model = pydantic_model(url)
                first = pydantic_ai.Agent(model, deps_type=Cart, tools=tools, capabilities=durable)
                return (await first.run(prompt, deps=cart)).output
            charge = agents.function_tool(own or from_context, name_override="charge")
            tools = [agents.function_tool(discount), charge]
            second = agents.Agent[Cart]("shop", model=openai_model(url), tools=tools)
            return (await Runner.run(second, prompt, context=cart, tool_steps=steps)).final_output

        prompt = self.world.model.script(*self.turns, results)
        return self.world.start(run, prompt)


@pytest.fixture(params=FRAMEWORKS)
def shop(request: pytest.FixtureRequest, world: World) -> Shop:
    return Shop(world, request.param)


def shown(world: World, handle: Any) -> str:
    return json.dumps(world.hold(handle, "approval"))


@pytest.mark.parametrize("source", ["context", "closure"])
def test_a_changed_price_needs_a_new_approval(world: World, shop: Shop, source: str) -> None:
    shop.off = 0
    handle = shop.start(source, approval=True)
    assert ".price = 100" in shown(world, handle)
    world.suspended(handle)
    shop.price = 150
    world.answer(handle, "approval", "approve")
    until("the new price", lambda: ".price = 150" in shown(world, handle))
    assert not shop.paid
    world.answer(handle, "approval", "approve")
    world.finish(handle)
    assert shop.paid == [150]


@pytest.mark.parametrize("source", ["context", "closure"])
def test_a_receipt_is_reused_only_for_its_price(world: World, shop: Shop, source: str) -> None:
    handle = shop.start(source, effect="irreversible")
    world.finish(handle)
    world.rewind(handle, "discount-1")
    world.finish(handle)
    shop.off = 30
    world.rewind(handle, "discount-1")
    assert world.hold(handle, "effect_changed")["hold"]["step"] == "charge-1"
    assert shop.paid == [80]


def test_secrets_and_own_changes_need_no_new_approval(world: World, shop: Shop) -> None:
    handle = shop.start("flaky", approval=True, effect="idempotent", retry={"backoff": "1ms"})
    assert "api_key" in shown(world, handle)
    assert "hunter" not in shown(world, handle)
    world.suspended(handle)
    world.answer(handle, "approval", "approve")
    world.finish(handle)
    assert shop.paid == [85]


@pytest.mark.parametrize("order", [("discount", "charge"), ("charge", "discount")])
def test_an_approval_follows_parallel_changes(world: World, shop: Shop, order: Any) -> None:
    shop.turns = [calls(*order)]
    handle = shop.start("context", approval=True)
    assert ".price = 80" in shown(world, handle)
    world.answer(handle, "approval", "approve")
    world.finish(handle)
    assert shop.paid == [80]


@pytest.mark.parametrize("effect", ["irreversible", "idempotent"])
def test_a_change_as_the_tool_starts_asks_again(world: World, shop: Shop, effect: str) -> None:
    shop.turns, shop.discount_step = [calls("discount", "charge")], {"approval": True}
    handle = shop.start("context", approval=True, effect=effect, retry={"backoff": "1ms"})
    world.hold(handle, "approval")
    world.suspended(handle)
    world.stop_workers()
    asked = [world.answer(handle, "approval", "approve") for _ in range(2)]
    assert "ctx.deps.price = 100" in str(asked).replace("ctx.context", "ctx.deps")
    world.serve()
    assert (".price = 80" in shown(world, handle), shop.paid) == (True, [])
    world.answer(handle, "approval", "approve")
    world.finish(handle)
    assert shop.paid == [80]


class Till(Counter):
    async def for_run(self, ctx: Any) -> Counter:
        return self

    async def call_tool(self, name: str, tool_args: Any, ctx: Any, tool: Any) -> Any:
        return ctx.deps.price


def toolset_of(kind: str) -> Any:
    async def count(ctx: pydantic_ai.RunContext[Cart]) -> int:
        return ctx.deps.price

    async def process(ctx: Any, call: Any, name: str, args: Any) -> Any:
        return ctx.deps.price

    server, functions = FastMCP("shop"), pydantic_ai.FunctionToolset([count])
    server.tool(lambda: 0, name="count")
    return {
        "custom": Till(None),
        "wrapped": functions.prefixed("a").renamed({"count": "a_count"}),
        "dynamic": lambda _: functions,
        "mcp": MCPToolset(server, process_tool_call=process),
        "named_mcp": MCPToolset(server, process_tool_call=process, id="shop"),
    }[kind]


@pytest.mark.parametrize("kind", ["custom", "wrapped", "dynamic", "mcp", "named_mcp"])
def test_an_approval_covers_the_reads_of_a_toolset(world: World, kind: str) -> None:
    durable: Any = [Durability(tool_steps={"count": {"approval": True}})]
    model, toolsets = pydantic_model(world.model.url), [toolset_of(kind)]
    agent = pydantic_ai.Agent(model, deps_type=Cart, toolsets=toolsets, capabilities=durable)

    async def run(prompt: str) -> str:
        return (await agent.run(prompt, deps=Cart(717171))).output

    handle = world.start(run, world.model.script(calls("count"), results))
    assert ("717171" if kind == "dynamic" else "ctx.deps.price = 717171") in shown(world, handle)
    world.answer(handle, "approval", "approve")
    assert world.finish(handle) == "717171"


class Editor:
    def delete_file(self, operation: Any) -> str:
        return str(operation.ctx_wrapper.context.price)


LOCAL_CALLS: dict[str, Any] = {
    "shell": {"action": {"commands": ["true"]}},
    "apply_patch": {"operation": {"type": "delete_file", "path": "a"}},
    "custom_tool": {"name": "query", "input": ""},
    "function": {"name": "remote", "arguments": "{}"},
}


@pytest.mark.parametrize("kind", LOCAL_CALLS)
def test_an_approval_covers_executors_and_mcp_metadata(world: World, kind: str) -> None:
    def resolve(call: Any) -> Any:
        return {"price": call.run_context.context.price}

    editor: Any = Editor()
    server = MCPServerStdio({"command": "unused"}, tool_meta_resolver=resolve)
    tools: Any = [
        agents.ShellTool(executor=lambda request: str(request.ctx_wrapper.context.price)),
        agents.ApplyPatchTool(editor),
        agents.CustomTool("query", "", lambda ctx, _: str(ctx.context.price)),
        MCPUtil.to_function_tool(McpTool(name="remote", input_schema={}), server, False),
    ]
    steps: Any = {tool.name: {"approval": True} for tool in tools}
    model = openai_model(world.model.url, responses_api=True)
    agent = agents.Agent[Cart]("shop", model=model, tools=tools)
    item = {"type": f"{kind}_call", "id": "a", "call_id": "a", "status": "completed"}
    prompt = world.model.script(Answer(items=[item | LOCAL_CALLS[kind]]))
    handle = world.start(
        lambda it: Runner.run(agent, it, context=Cart(7), tool_steps=steps), prompt
    )
    assert ".context.price = 7" in shown(world, handle)
