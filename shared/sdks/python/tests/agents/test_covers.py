"""Approvals and effects cover the context that a tool receives, and the tool runs from it."""

import asyncio
import contextlib
import functools
import json
import secrets
import threading
from dataclasses import dataclass, field
from typing import Any

import agents
import httpx
import pydantic_ai
import pytest
from agents.mcp import MCPServerStdio, MCPUtil
from fastmcp import FastMCP
from langchain_core.tools import tool
from langgraph.prebuilt import ToolRuntime
from langgraph.runtime import get_runtime
from mcp import Tool as McpTool
from pydantic import BaseModel, Field, SecretStr
from pydantic_ai.mcp import MCPToolset
from test_contexts import use
from test_langchain import Notes, agent_of, graph_of

from frameworks import FRAMEWORKS, Tool, openai_model, pydantic_model
from harness import until
from pydantic_cases import Counter, calls
from scripted_model import Answer, results
from standfast import TaskBlocked, UsageError, current_attempt, wait_for_signal
from standfast.httpx import ModelTransport
from standfast.langgraph import durable
from standfast.openai_agents import Runner
from standfast.pydantic_ai import Durability
from standfast.testing import run_task
from world import World


@dataclass
class Cart:
    price: int
    key: SecretStr = field(default_factory=lambda: SecretStr(f"hunter{secrets.token_hex()}"))
    mailer: Any = field(default_factory=object, metadata={"exclude": True})
    pin: str = field(default="hunter2", repr=False)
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

        def from_deps(ctx: pydantic_ai.RunContext[Cart]) -> int:
            return self.pay(ctx.deps.price)

        def from_context(ctx: agents.RunContextWrapper[Cart]) -> int:
            return self.pay(ctx.context.price)

        def flaky(ctx: Any) -> int:
            own = getattr(ctx, "deps", None) or ctx.context
            own.price += 5
            if current_attempt().number == 1:
                raise ConnectionError
            return self.pay(own.price)

        def flaky_deps(ctx: pydantic_ai.RunContext[Cart]) -> int:
            return flaky(ctx)

        def flaky_context(ctx: agents.RunContextWrapper[Cart]) -> int:
            return flaky(ctx)

        def lower_deps(ctx: pydantic_ai.RunContext[Cart]) -> None:
            ctx.deps.price -= self.off

        def lower_context(ctx: agents.RunContextWrapper[Cart]) -> None:
            ctx.context.price -= self.off

        async def run(prompt: str) -> Any:
            cart = Cart(self.price)

            retried = flaky_deps if self.framework == "pydantic_ai" else flaky_context
            own: Any = {"closure": lambda: self.pay(cart.price), "flaky": retried}.get(source)
            if self.framework == "pydantic_ai":
                tools: Any = [
                    pydantic_ai.Tool(lower_deps, name="discount"),
                    pydantic_ai.Tool(own or from_deps, name="charge"),
                ]
                durable: Any = [Durability(tool_steps=steps)]
                model = pydantic_model(url)
                first = pydantic_ai.Agent(model, deps_type=Cart, tools=tools, capabilities=durable)
                return (await first.run(prompt, deps=cart)).output
            charge = agents.function_tool(own or from_context, name_override="charge")
            tools = [agents.function_tool(lower_context, name_override="discount"), charge]
            second = agents.Agent[Cart]("shop", model=openai_model(url), tools=tools)
            return (await Runner.run(second, prompt, context=cart, tool_steps=steps)).final_output

        prompt = self.world.model.script(*self.turns, results)
        return self.world.start(run, prompt)


@pytest.fixture(params=FRAMEWORKS)
def shop(request: pytest.FixtureRequest, world: World) -> Shop:
    return Shop(world, request.param)


def shown(world: World, handle: Any) -> str:
    return json.dumps(world.hold(handle, "approval"))


def test_a_changed_price_needs_a_new_approval(world: World, shop: Shop) -> None:
    shop.off = 0
    handle = shop.start("context", approval=True)
    assert ".price = 100" in shown(world, handle)
    world.suspended(handle)
    shop.price = 150
    world.answer(handle, "approval", "approve")
    until("the new price", lambda: ".price = 150" in shown(world, handle))
    assert not shop.paid
    world.answer(handle, "approval", "approve")
    world.finish(handle)
    assert shop.paid == [150]


def test_a_tool_that_uses_a_variable_of_its_task_cannot_be_approved(
    world: World, shop: Shop
) -> None:
    with pytest.raises(TaskBlocked, match=r"uses `cart` of its task.*outside the task"):
        world.finish(shop.start("closure", approval=True))
    assert not shop.paid


def test_the_effect_of_such_a_tool_is_never_taken_for_a_repeat(world: World, shop: Shop) -> None:
    world.finish(handle := shop.start("closure", effect="irreversible"))
    world.rewind(handle, "discount-1")
    assert world.hold(handle, "effect_changed")["hold"]["step"] == "charge-1"
    assert shop.paid == [80]


def test_a_receipt_is_reused_only_for_its_price(world: World, shop: Shop) -> None:
    handle = shop.start("context", effect="irreversible")
    world.finish(handle)
    world.rewind(handle, "discount-1")
    world.finish(handle)
    shop.off = 30
    world.rewind(handle, "discount-1")
    assert world.hold(handle, "effect_changed")["hold"]["step"] == "charge-1"
    assert shop.paid == [80]


def test_secrets_and_own_changes_need_no_new_approval(world: World, shop: Shop) -> None:
    handle = shop.start("flaky", approval=True, effect="idempotent", retry={"backoff": "1ms"})
    assert ".pin = " in shown(world, handle)
    assert "not covered" not in shown(world, handle)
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
def test_a_change_by_another_approved_tool_asks_again(
    world: World, shop: Shop, effect: str
) -> None:
    shop.turns, shop.discount_step = [calls("discount", "charge")], {"approval": True}
    handle = shop.start("context", approval=True, effect=effect, retry={"backoff": "1ms"})
    world.hold(handle, "approval")
    world.suspended(handle)
    world.stop_workers()
    asked = [world.answer(handle, "approval", "approve") for _ in range(2)]
    assert ".price = 100" in str(asked)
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
def test_an_approval_covers_the_deps_of_any_toolset(world: World, kind: str) -> None:
    durable: Any = [Durability(tool_steps={"count": {"approval": True}})]
    model, toolsets = pydantic_model(world.model.url), [toolset_of(kind)]
    agent = pydantic_ai.Agent(model, deps_type=Cart, toolsets=toolsets, capabilities=durable)

    async def run(prompt: str) -> str:
        return (await agent.run(prompt, deps=Cart(717171))).output

    handle = world.start(run, world.model.script(calls("count"), results))
    assert "deps.price = 717171" in shown(world, handle)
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
    assert "context.price = 7" in shown(world, handle)


@dataclass
class Order:
    total: int = 100
    lines: list[str] = field(default_factory=list)
    #: Lets a test change the order while a tool is running.
    meeting: Any = field(default=None, metadata={"exclude": True})


class Meeting:
    def __init__(self) -> None:
        self.started, self.changed = asyncio.Event(), asyncio.Event()


async def slow_total(order: Order) -> int:
    order.meeting.started.set()
    await order.meeting.changed.wait()
    order.lines.append("paid")
    return order.total


async def beside(order: Order, work: Any) -> Any:
    """Raises the total while `work` waits in `slow_total`."""
    running = asyncio.ensure_future(work)
    await order.meeting.started.wait()
    order.total = 900
    order.meeting.changed.set()
    return await running


def runner_of(kind: str, world: World, paid: list[int]) -> Any:
    """Returns a function that runs an approved tool or node, `charge`, with a context."""

    async def with_deps(ctx: pydantic_ai.RunContext[Order]) -> None:
        paid.append(await slow_total(ctx.deps))

    async def with_context(ctx: agents.RunContextWrapper[Order]) -> None:
        paid.append(await slow_total(ctx.context))

    async def with_runtime(runtime: ToolRuntime[Order]) -> None:
        paid.append(await slow_total(runtime.context))

    async def with_getter() -> None:
        paid.append(await slow_total(get_runtime(Order).context))

    async def node(state: Any, runtime: Any) -> None:
        paid.append(await slow_total(runtime.context))

    url = world.model.url
    if kind.startswith("pydantic_ai"):
        is_step = kind == "pydantic_ai"
        own = pydantic_ai.Tool(with_deps, name="charge", requires_approval=True, durable=is_step)
        first = pydantic_ai.Agent(pydantic_model(url), deps_type=Order, tools=[own])
        return lambda prompt, order: first.run(prompt, deps=order)
    if kind == "openai_agents":
        made = agents.function_tool(with_context, name_override="charge", needs_approval=True)
        second = agents.Agent[Order]("shop", model=openai_model(url), tools=[made])
        return lambda prompt, order: Runner.run(second, prompt, context=order)
    if kind == "node":
        graph = graph_of(Notes, node, step={"approval": True})
        return lambda _, order: graph.ainvoke({}, context=order)
    function: Any = with_runtime if kind == "langchain" else with_getter
    third = agent_of(world, durable(tool("charge", description="Pays.")(function), approval=True))
    return lambda prompt, order: third.ainvoke({"messages": prompt}, context=order)


KINDS = ["pydantic_ai", "pydantic_ai in task", "openai_agents", "langchain", "get_runtime", "node"]


@pytest.mark.parametrize("kind", KINDS)
def test_a_running_tool_reads_the_approved_context(world: World, kind: str) -> None:
    paid: list[int] = []
    start = runner_of(kind, world, paid)

    async def run(prompt: str) -> Any:
        order = Order(meeting=Meeting())
        await beside(order, start(prompt, order))
        return order.total, order.lines

    input = {"prompt": world.model.script(calls("charge"), "done")}
    ran = run_task(world.task(run), input, approvals={"a" if kind == "node" else "charge": True})
    assert (paid, list(ran.output)) == ([100], [900, ["paid"]])


def test_no_thread_can_change_what_a_synchronous_tool_reads(world: World) -> None:
    order = Order()

    def charge(own: Order) -> int:
        (other := threading.Thread(target=setattr, args=(order, "total", 900))).start()
        other.join()
        return own.total

    task = world.task(lambda _: use("charge", order, charge, approval=True))
    assert run_task(task, {"prompt": ""}, approvals={"charge": True}).output == 100


def test_a_tool_reads_the_context_that_its_lease_had_approved(world: World) -> None:
    async def run(_: str) -> Any:
        order = Order(meeting=Meeting())
        return await beside(order, use("charge", order, slow_total, effect="irreversible"))

    handle = world.task(run).options(lease={"approve": ["irreversible"]}).start("")
    world.serve()
    world.answer(handle, "approval", "approve")
    assert world.finish(handle) == 100


def test_a_tool_in_the_tasks_code_stops_if_a_deployment_changes_its_context(world: World) -> None:
    paid, total = list[int](), [100]

    @world.app.step
    async def pay(cents: int) -> None:
        paid.append(cents)

    async def charge(ctx: pydantic_ai.RunContext[Order]) -> None:
        await wait_for_signal("go")
        await pay(ctx.deps.total)

    own = pydantic_ai.Tool(charge, requires_approval=True, durable=False)
    agent = pydantic_ai.Agent(pydantic_model(world.model.url), deps_type=Order, tools=[own])
    prompt = world.model.script(calls("charge"), "done")
    handle = world.start(lambda it: agent.run(it, deps=Order(total[0])), prompt)
    world.answer(handle, "approval", "approve")
    until("the wait", lambda: "charge-1.signal.go-1" in world.client.journal(handle.id)["open"])
    world.suspended(handle)
    total[0] = 9000
    handle.signal("go")
    with pytest.raises(TaskBlocked, match="has changed since its approval"):
        world.finish(handle)
    assert not paid


class Row:
    """Stands for an ORM's object."""

    cents = 10


class Ticket(Row):
    def close(self) -> None: ...


class Settings(BaseModel, arbitrary_types_allowed=True):
    cents: int = 10
    row: Row = Field(default_factory=Row, exclude=True)


@pytest.mark.parametrize("context", [Row(), {"row": Row()}, Order(lines=[Row()])])  # type: ignore[list-item]
def test_a_context_that_cannot_be_stored_cannot_be_approved(world: World, context: Any) -> None:
    task = world.task(lambda _: use("charge", context, repr, approval=True))
    with pytest.raises(UsageError, match=r"cannot store `deps.*type Row.*exclude"):
        run_task(task, {"prompt": ""})


def test_an_object_with_a_close_method_is_not_taken_for_a_connection(world: World) -> None:
    task = world.task(lambda _: use("charge", Ticket(), repr, approval=True))
    with pytest.raises(UsageError, match=r"cannot store `deps.*type Ticket"):
        run_task(task, {"prompt": ""})


def test_clients_and_excluded_fields_are_shared_and_not_shown(world: World) -> None:
    async def charge(deps: Any) -> bool:
        return deps["http"] is http and deps["settings"].row is settings.row

    with httpx.Client(verify=False, headers={"authorization": "hunter2"}) as http:
        settings = Settings()
        handle = world.start(
            lambda _: use("charge", {"http": http, "settings": settings}, charge, approval=True), ""
        )
        evidence = world.answer(handle, "approval", "approve")["question"]["asked"]["card"][
            "evidence"
        ]
        assert [it for it in evidence if 'deps.settings = {"cents":10}' in it] == evidence != []
        assert world.finish(handle) is True


def test_a_changed_default_of_a_tool_needs_a_new_approval(world: World, agent: Any) -> None:
    paid: list[int] = []

    def release(amount: int) -> Any:
        def charge(order: str, cents: int = amount) -> None:
            paid.append(cents)

        return agent(Tool(charge, approval=True))

    current = [release(101010)]
    prompt = world.model.script([("charge", {"order": "17"})], "done")
    handle = world.start(lambda it: current[0](it), prompt)
    assert "101010" in shown(world, handle)
    world.suspended(handle)
    current[0] = release(909090)
    world.answer(handle, "approval", "approve")
    until(
        "a payment or a new request",
        lambda: paid or "909090" in str(list(world.client.inbox())),
    )
    assert 909090 not in paid


@pytest.mark.parametrize("options", [{}, {"effect": "idempotent"}, {"retry": {"backoff": "1ms"}}])
def test_a_tool_gets_one_attempt_unless_it_has_retry(
    world: World, agent: Any, options: Any
) -> None:
    sent: list[int] = []

    def mail() -> None:
        sent.append(1)
        raise TimeoutError("no response")

    task = world.task(agent(Tool(mail, options=options)))
    with contextlib.suppress(Exception):  # The frameworks differ in who receives the error.
        run_task(task, {"prompt": world.model.script(calls("mail"), "done")})
    assert len(sent) == (3 if "retry" in options else 1)


def test_a_model_call_cannot_be_approved(world: World) -> None:
    step: Any = {"approval": True}
    for define in (Durability, ModelTransport, functools.partial(agent_of, world)):
        with pytest.raises(UsageError, match=r"cannot have an `approval`.*@app.step"):
            define(model_step=step)


def test_a_guarded_tool_does_not_run_outside_a_task(world: World, agent: Any) -> None:
    def mail() -> None:
        raise AssertionError("it ran")

    run = agent(Tool(mail, options={"approval": True}))
    with pytest.raises(Exception, match="outside a task, which would skip its `approval`"):
        asyncio.run(run(world.model.script(calls("mail"), "done")))
    with pytest.raises(UsageError, match="outside a task"):
        durable(tool(description="Mails.")(mail), effect="irreversible").invoke({})


def test_neither_does_one_of_an_agent_without_the_capability(world: World) -> None:
    own = pydantic_ai.Tool(lambda: 1, name="mail", metadata={"standfast": {"approval": True}})
    with pytest.raises(UsageError, match="outside a task"):
        asyncio.run(pydantic_ai.Agent("test", tools=[own]).run("Go"))
