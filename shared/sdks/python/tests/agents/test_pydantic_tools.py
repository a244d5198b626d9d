"""Pydantic AI's tools, toolsets and sub-agents behave the same in a task, and after kills."""

import asyncio
import functools
import math
import sqlite3
import threading
import uuid
from dataclasses import dataclass
from decimal import Decimal
from typing import Any

import pydantic_ai as ai
import pytest
from fastmcp import FastMCP
from pydantic_ai import RunContext
from pydantic_ai.capabilities import AbstractCapability, Capability, HandleDeferredToolCalls, Hooks
from pydantic_ai.mcp import MCPToolset
from pydantic_ai.toolsets import DynamicToolset
from pydantic_ai.ui import StateDeps

from differential import Env, Suite
from frameworks import pydantic_model
from pydantic_cases import (
    LOOKUP,
    Cart,
    Counter,
    OutOfStock,
    Stock,
    agent,
    calls,
    lookup_tool,
    model,
    run,
    summary,
    warm_up,
)
from scripted_model import results
from standfast import now, run_step
from standfast.pydantic_ai import Durability
from standfast.testing import run_task
from world import World

setup_module = warm_up
suite = Suite()
ONCE = {"standfast": {"retry": 1}}


@suite.case(calls("discount"), calls("charge"), results, kills=5)
async def changed_deps(env: Env) -> Any:
    def discount(ctx: RunContext[Cart]) -> None:
        ctx.deps.price -= 20
        ctx.deps.seen.append(Stock(left=1))

    async def charge(ctx: RunContext[Cart]) -> Any:
        env.effect("charge", ctx.deps.price)
        return ctx.deps.connection.execute("select 1").fetchone()

    def instructions(ctx: RunContext[Cart]) -> str:
        return f"The price is {ctx.deps.price}."

    cart = Cart(connection=sqlite3.connect(":memory:"))
    return await run(env, agent(env, discount, charge, instructions=instructions), deps=cart), cart


@suite.case(calls("discount"), calls("charge"), results, kills=5)
async def closure_variables_and_random_values(env: Env) -> Any:
    price, order, orders = 100, uuid.uuid4(), []

    def discount() -> None:
        nonlocal price
        price -= 20
        orders.append(order)

    async def charge() -> None:
        env.effect("charge", price)

    return await run(env, agent(env, discount, charge)), price, orders == [order]


@suite.case(calls("take", "take", "take"), results, kills=3)
async def parallel_changes_to_state_and_metadata(env: Env) -> Any:
    async def take(ctx: RunContext[StateDeps[Stock]]) -> None:
        await asyncio.sleep(0)
        ctx.deps.state.left -= 1
        assert ctx.metadata
        ctx.metadata["taken"] = True

    deps = StateDeps(Stock(left=5))
    result = await agent(env, take).run(env.prompt, deps=deps, metadata={"taken": False})
    return deps, result.metadata


@suite.case(calls("lock"), "Done.", refused="cannot be recorded")
async def a_change_that_cannot_be_recorded(env: Env) -> Any:
    async def lock(ctx: RunContext[Cart]) -> None:
        ctx.deps.connection = threading.Lock()

    return await run(env, agent(env, lock, capabilities=[errors_to_the_model()]), deps=Cart())


@suite.case(calls("forget"), "Done.", refused="changed `ctx.messages`")
async def a_changed_history(env: Env) -> Any:
    async def forget(ctx: RunContext[None]) -> None:
        ctx.messages.insert(0, ai.ModelRequest.user_text_prompt("Earlier"))

    return await run(env, agent(env, forget))


IMAGE = ai.BinaryContent(b"\x89PNG", media_type="image/png")
VALUES = [
    [Stock(left=4), Cart()],
    {"z": math.nan, "a": (1.0, Decimal("2.50"), 2**70)},
    {"$pydantic_ai": 1},
    {"kind": "tool-return"},
    {"kind": "binary", "data": "eA==", "media_type": "image/png"},
    IMAGE,
    ai.ToolReturn(Stock(left=1), content=["See", IMAGE], metadata=Stock(left=2)),
]


@suite.case([("get", {"number": n}) for n in range(len(VALUES))], "Done.", kills=3)
async def typed_results(env: Env) -> Any:
    async def get(number: int) -> Any:
        return VALUES[number]

    return await run(env, agent(env, get))


@suite.case([("pay", {"cents": "x"})], [("pay", {"cents": -1})], results, kills=5)
async def retries_and_an_argument_validator(env: Env) -> Any:
    def validate(ctx: RunContext[Cart], cents: int) -> None:
        ctx.deps.price += 1

    async def pay(ctx: RunContext[Cart], cents: int) -> None:
        env.effect(ctx.retry)
        ctx.deps.price += 10
        raise ai.ModelRetry("use a positive amount")

    cart, tool = Cart(), ai.Tool(pay, max_retries=3, args_validator=validate)
    return await run(env, agent(env, tool), deps=cart), cart


@suite.case(calls("parse"), results, kills=3)
async def a_validation_error_in_a_tool(env: Env) -> Any:
    async def parse() -> Stock:
        return Stock.model_validate({"left": Cart()})

    return await run(env, agent(env, parse))


async def order() -> None:
    raise OutOfStock("tea")


def errors_to_the_model() -> Hooks[Any]:
    async def explain(ctx: Any, *, error: Exception, **call: Any) -> str:
        return f"{type(error).__name__}: {error}"

    return Hooks(tool_execute_error=explain)


@suite.case(calls("order"), kills=2)
async def an_exception_reaches_the_code(env: Env) -> Any:
    try:
        await run(env, agent(env, ai.Tool(order, metadata=ONCE)))
    except OutOfStock as error:
        return str(error), error.item


@suite.case(calls("order"), results, kills=3)
async def an_exception_reaches_a_hook(env: Env) -> Any:
    tool = ai.Tool(order, metadata=ONCE)
    return await run(env, agent(env, tool, capabilities=[errors_to_the_model()]))


@suite.case(calls("time"), results, refused="only a task can make durable calls")
async def our_advice_does_not_reach_the_model(env: Env) -> Any:
    async def time() -> Any:
        return env.durable and await now()

    return await run(env, agent(env, time, capabilities=[errors_to_the_model(), Durability()]))


@suite.case(calls("count"), calls("count"), results, kills=5)
async def a_custom_toolset(env: Env) -> Any:
    async def work(number: int) -> Stock:
        env.effect(number)
        return Stock(left=number)

    return await run(env, agent(env, toolsets=[Counter(work)]))


@suite.case(calls("count"), results, kills=4)
async def a_custom_toolset_with_its_own_steps(env: Env) -> Any:
    async def work(number: int) -> int:
        if env.durable:
            await run_step("work", lambda: env.effect(number))
        else:
            env.effect(number)
        return number

    return await run(env, agent(env, toolsets=[Counter(work)]))


@dataclass
class AddsTools(AbstractCapability[Any]):
    added: ai.AbstractToolset[Any]

    def get_wrapper_toolset(self, toolset: ai.AbstractToolset[Any]) -> ai.AbstractToolset[Any]:
        return ai.CombinedToolset([toolset, self.added])


@suite.case([(f"{it}_lookup", {"order": "1"}) for it in "abcd"], results, kills=5)
async def toolsets_without_ids(env: Env) -> Any:
    a, b, c, d = (ai.FunctionToolset([lookup_tool(env)]).prefixed(it) for it in "abcd")
    shop = agent(env, toolsets=[a], capabilities=[AddsTools(b)])
    shop.toolset(lambda _: c)
    return await run(env, shop, toolsets=[d])


@suite.case(LOOKUP, results, kills=5)
async def overridden_tools(env: Env) -> Any:
    shop = agent(env, order, capabilities=[Durability()] if env.durable else [])
    with shop.override(tools=[lookup_tool(env)]):
        return await run(env, shop)


@suite.case(LOOKUP, results, kills=5)
def an_mcp_server(env: Env) -> Any:
    server = FastMCP("shop")
    server.tool(lookup_tool(env))
    shop = agent(env, toolsets=[MCPToolset(server)])
    return lambda: run(env, shop)


@suite.case([("load_capability", {"id": "orders"})], LOOKUP, results, kills=5)
async def a_capability_on_demand(env: Env) -> Any:
    tools = [lookup_tool(env)]
    orders = Capability(id="orders", description="Orders", tools=tools, defer_loading=True)
    return await run(env, agent(env, capabilities=[orders]))


@suite.case([("search_tools", {"queries": ["lookup"]})], LOOKUP, results, kills=5)
async def tool_search(env: Env) -> Any:
    return await run(env, agent(env, ai.Tool(lookup_tool(env), defer_loading=True)))


@suite.case(LOOKUP, results, kills=3)
async def an_approval(env: Env) -> Any:
    def approve(ctx: Any, requests: ai.DeferredToolRequests) -> ai.DeferredToolResults:
        return requests.build_results(approve_all=True)

    tools = ai.FunctionToolset([lookup_tool(env)]).approval_required()
    approver = [] if env.durable else [HandleDeferredToolCalls(approve)]
    return await run(env, agent(env, toolsets=[tools], capabilities=approver))


@suite.case(calls("schedule"), results, kills=3)
async def an_external_tool(env: Env) -> Any:
    async def schedule() -> None:
        env.effect("scheduled")
        raise ai.CallDeferred(metadata={"job": Stock(left=1)})

    shop = agent(env, schedule, output_type=[str, ai.DeferredToolRequests])
    first = await shop.run(env.prompt)
    done = ai.DeferredToolResults(calls={first.output.calls[0].tool_call_id: "done"})
    second = await shop.run(message_history=first.all_messages(), deferred_tool_results=done)
    return first.output, summary(second)


def placed(tool: Any, place: str) -> dict[str, Any]:
    if place == "agent":
        return {"tools": [tool]}
    tools = ai.FunctionToolset([tool])
    return {"toolsets": [tools if place == "toolset" else lambda _: tools]}


async def deferring_to_the_background(place: str, env: Env) -> Any:
    async def schedule() -> None:
        job = asyncio.create_task(asyncio.sleep(1))
        raise ai.CallDeferred(metadata={"job": job.get_name()})

    output = [str, ai.DeferredToolRequests]
    await ai.Agent(model(env), output_type=output, **placed(schedule, place)).run(env.prompt)


for place in ("agent", "toolset", "function"):
    suite.case(calls("schedule"), name=f"background_work_in_{place}", refused="durable=False")(
        functools.partial(deferring_to_the_background, place)
    )


@suite.case(calls("schedule"), results, kills=3)
async def an_external_tool_whose_own_work_has_ended(env: Env) -> Any:
    async def schedule() -> None:
        await asyncio.gather(asyncio.sleep(0), asyncio.sleep(0))
        raise ai.CallDeferred

    shop = agent(env, schedule, output_type=[str, ai.DeferredToolRequests])
    first, _ = await asyncio.gather(shop.run(env.prompt), asyncio.sleep(1))
    done = ai.DeferredToolResults(calls={first.output.calls[0].tool_call_id: "done"})
    return summary(await shop.run(message_history=first.all_messages(), deferred_tool_results=done))


async def choosing_a_toolset(form: str, env: Env) -> Any:
    def discount(ctx: RunContext[Cart]) -> None:
        ctx.deps.price -= 20

    def choose(ctx: RunContext[Cart]) -> Any:
        price = ctx.deps.price
        return ai.FunctionToolset([ai.Tool(lambda: price, name="quote")])

    toolsets = {
        "function": choose,
        "named": DynamicToolset(choose, id="prices"),
        "nested": lambda _: DynamicToolset(choose).filtered(lambda *_: True),
        "once": DynamicToolset(choose, per_run_step=False, id="prices"),
    }
    shop = agent(env, ai.Tool(discount, sequential=True), toolsets=[toolsets[form]])
    return await run(env, shop, deps=Cart())


for form in ("function", "named", "nested", "once"):
    suite.case(
        calls("discount", "quote"), calls("quote"), results, name=f"{form}_toolset_choice", kills=6
    )(functools.partial(choosing_a_toolset, form))


def delegating(env: Env, helper: ai.Agent[Any, Any]) -> ai.Agent[Any, Any]:
    async def ask(ctx: RunContext[None]) -> Any:
        return (await helper.run("Help", usage=ctx.usage)).output

    return agent(env, ask)


HELP = {"Help": [LOOKUP, results]}


@suite.case(calls("ask", "ask"), results, scripts=HELP, kills=3)
async def delegation(env: Env) -> Any:
    return await run(env, delegating(env, agent(env, lookup_tool(env))))


@suite.case(calls("ask"), results, scripts=HELP, raises=ai.UsageLimitExceeded, kills=2)
async def a_usage_limit_counts_sub_agents(env: Env) -> Any:
    limits = ai.UsageLimits(request_limit=3)
    return await run(env, delegating(env, agent(env, lookup_tool(env))), usage_limits=limits)


@suite.case(calls("ask"), results, scripts=HELP, refused="`approval` of tool lookup cannot apply")
async def an_approval_inside_a_tool(env: Env) -> Any:
    tool = ai.Tool(lookup_tool(env), metadata={"standfast": {"approval": True}})
    return await run(env, delegating(env, agent(env, tool)))


test_same_behaviour = suite.as_test()


def test_an_agent_without_the_capability_asks_for_approvals() -> None:
    assert suite.comparison("an_approval").killed.holds == ["approval"]


def test_sub_agents_without_the_capability_are_charged() -> None:
    assert suite.comparison("delegation").killed.spent["usd"] == 0.0021  # Six calls.


@pytest.mark.parametrize("is_dynamic", [False, True])
def test_a_server_that_is_down_at_first_keeps_its_tools(world: World, is_dynamic: bool) -> None:
    outages = [ConnectionError("not yet")]

    class Starting(MCPToolset[Any]):
        async def __aenter__(self) -> Any:
            if outages:
                raise outages.pop()
            return await super().__aenter__()

    server = FastMCP("shop")
    server.tool(lambda: "found", name="lookup")
    tools: Any = Starting(server)
    toolsets = [DynamicToolset[Any](lambda _: tools, per_run_step=False) if is_dynamic else tools]
    shop = ai.Agent(pydantic_model(world.model.url), toolsets=toolsets, capabilities=[Durability()])

    async def ask(prompt: str) -> str:
        return (await shop.run(prompt)).output

    prompt = world.model.script([("lookup", {})], results)
    assert (run_task(world.task(ask), {"prompt": prompt}).output, outages) == ("found", [])
