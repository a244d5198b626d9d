"""An operator supplies the result of a tool whose code has not finished."""

import json
import subprocess
from dataclasses import dataclass, field
from decimal import Decimal
from typing import Any
from unittest import mock

import agents
import pydantic_ai
import pytest
from langchain.agents import AgentState
from langgraph.prebuilt import ToolRuntime
from langgraph.types import Command

from frameworks import openai_model, pydantic_model
from harness import PATIENCE_SECONDS, PROGRAM
from langchain_cases import chat_model
from scripted_model import results
from standfast import TaskBlocked
from standfast._agents.supplied import SuppliedChanges
from standfast.langchain import create_agent
from standfast.langgraph import StateGraph
from standfast.openai_agents import Runner
from standfast.pydantic_ai import Durability
from world import World

PAY: Any = [("pay", {})]
STEPS: Any = {"pay": {"effect": "irreversible"}}


@dataclass
class Cart:
    items: list[str] = field(default_factory=lambda: ["tea"])
    price: Decimal = Decimal(3)


def charge(price: Any) -> str:
    if price:
        raise ConnectionError("no response")
    return "free"


def check_out(cart: Cart) -> str:
    receipt = charge(cart.price)
    cart.items.clear()
    return receipt


async def run_pydantic(url: str, prompt: str, cart: Any, pay: Any, steps: Any = STEPS) -> Any:
    own: Any = [Durability(tool_steps=steps)]
    agent = pydantic_ai.Agent(pydantic_model(url), tools=[pay], capabilities=own)
    return (await agent.run(prompt, deps=cart)).output


async def with_deps(url: str, prompt: str, cart: Cart) -> Any:
    async def pay(ctx: pydantic_ai.RunContext[Cart]) -> str:
        return check_out(ctx.deps)

    return await run_pydantic(url, prompt, cart, pay)


async def with_context(url: str, prompt: str, cart: Cart) -> Any:
    @agents.function_tool
    def pay(ctx: agents.RunContextWrapper[Cart]) -> str:
        return check_out(ctx.context)

    agent = agents.Agent(name="shop", model=openai_model(url), tools=[pay])
    return (await Runner.run(agent, prompt, context=cart, tool_steps=STEPS)).final_output


async def with_runtime(url: str, prompt: str, cart: Cart) -> Any:
    def pay(runtime: ToolRuntime[Any, Any]) -> str:
        """Pays."""
        return check_out(runtime.context)

    agent = create_agent(chat_model(url), [pay], tool_steps=STEPS)
    return (await agent.ainvoke({"messages": prompt}, context=cart))["messages"][-1].text


def correct(world: World, handle: Any, error: str, changes: Any) -> None:
    with pytest.raises(TaskBlocked, match=error):
        handle.result(PATIENCE_SECONDS)
    output = json.dumps({"$value": "paid", "$python": {"changes": changes}})
    command = [PROGRAM, "correct", handle.id, "--yes", "--output", f"pay-1={output}"]
    subprocess.run(command, cwd=world.server.folder.name, check=True)


@pytest.mark.parametrize("run", [with_deps, with_context, with_runtime])
def test_a_turn_is_blocked_until_the_changes_are_stated(world: World, run: Any) -> None:
    @world.app.conversation(name=run.__name__)
    async def chat(cart: Cart, message: str) -> str:
        return f"{await run(world.model.url, message, cart)} {cart.items} {cart.price!r}"

    world.serve()
    handle = chat.send("k", world.model.script(PAY, results)).task()
    world.answer(handle, "uncertain_effect", "happened", receipt="paid")
    correct(world, handle, "supplied without its changes", {"set": {"context.itmes": []}})
    emptied = {"set": {"context.items": [], "context.price": "0"}}
    correct(world, handle, "`context.itmes` does not exist", emptied)
    assert world.finish(handle) == "paid [] Decimal('0')"
    # The tool's own result passes, although it changes nothing.
    later = chat.send("k", world.model.script(PAY, results))
    assert later.result(PATIENCE_SECONDS) == "free [] Decimal('0')"


@pytest.mark.parametrize(("changes", "expected"), [({}, 0), ({"set": {"count": 1}}, 1)])
def test_a_response_needs_the_changes_to_variables(
    world: World, changes: Any, expected: int
) -> None:
    async def run(prompt: str) -> int:
        count = 0

        async def pay() -> str:
            nonlocal count
            count += 1
            raise ConnectionError("unavailable")

        try:
            steps = {"pay": {"retry": 1, "raise_on_failure": False}}
            await run_pydantic(world.model.url, prompt, None, pay, steps)
        except Exception:
            return -1
        return count

    handle = world.start(run, world.model.script(PAY, results))
    world.answer(handle, "failures", "respond", input="paid")
    correct(world, handle, "for `count`", changes)
    assert world.finish(handle) == expected


def test_a_receipt_can_state_the_changes(world: World) -> None:
    async def run(prompt: str) -> Any:
        return [await with_deps(world.model.url, prompt, cart := Cart()), cart.items]

    handle = world.start(run, world.model.script(PAY, results))
    receipt = {"$value": {"id": "p"}, "$python": {"changes": {"set": {"context.items": []}}}}
    world.answer(handle, "uncertain_effect", "happened", receipt=receipt)
    assert world.finish(handle) == ['{"id":"p"}', []]


CART = Cart()


@pytest.mark.parametrize("run", [with_deps, with_context, with_runtime])
def test_a_module_level_context_needs_no_changes(world: World, run: Any) -> None:
    CART.items = ["tea"]
    prompt = world.model.script(PAY, results)
    handle = world.start(lambda it: run(world.model.url, it, CART), prompt)
    world.answer(handle, "uncertain_effect", "happened", receipt="paid")
    if run is with_runtime:  # Its tool could have updated the graph's state.
        correct(world, handle, "supplied without its changes", {})
    assert (world.finish(handle), CART.items) == ("paid", ["tea"])


@dataclass(frozen=True)
class Quote:
    price: int = 3


def test_a_tool_with_a_frozen_context_continues(world: World) -> None:
    async def pay(ctx: pydantic_ai.RunContext[Quote]) -> str:
        return charge(ctx.deps.price)

    prompt = world.model.script(PAY, results)
    handle = world.start(lambda it: run_pydantic(world.model.url, it, Quote(), pay), prompt)
    world.answer(handle, "uncertain_effect", "happened", receipt="paid")
    assert world.finish(handle) == "paid"


def test_a_call_of_an_earlier_release_continues(world: World) -> None:
    with mock.patch.object(SuppliedChanges, "flag"):
        prompt = world.model.script(PAY, results)
        handle = world.start(lambda it: with_deps(world.model.url, it, Cart()), prompt)
        world.hold(handle, "uncertain_effect")
        world.suspended(handle)
    world.answer(handle, "uncertain_effect", "happened", receipt="paid")
    assert world.finish(handle) == "paid"


class Order(AgentState[Any]):
    due: int


@pytest.mark.parametrize("kind", ["tool", "node"])
def test_a_graph_needs_the_update_of_its_state(world: World, kind: str) -> None:
    def pay() -> Any:
        """Pays."""
        charge(3)
        return Command(update={"due": 0})

    model = chat_model(world.model.url)
    graph: Any = create_agent(model, [pay], state_schema=Order, tool_steps=STEPS)
    if kind == "node":
        builder: Any = StateGraph(Order)
        builder.add_node("pay", lambda _: pay(), metadata={"standfast": STEPS["pay"]})
        graph = builder.set_entry_point("pay").compile()

    async def run(prompt: str) -> Any:
        return (await graph.ainvoke({"messages": prompt, "due": 3}))["due"]

    handle = world.start(run, world.model.script(PAY, results))
    world.answer(handle, "uncertain_effect", "happened", receipt={"id": "p"})
    correct(world, handle, "the state of the graph", {"update": {"due": 0}})
    assert world.finish(handle) == 0
