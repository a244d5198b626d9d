"""Sensitive fields and published values in tools and nodes."""

from typing import Any

import pytest
from langchain_core.tools import tool as langchain_tool
from typing_extensions import TypedDict

from frameworks import Tool
from harness import PATIENCE_SECONDS
from langchain_cases import chat_model
from scripted_model import results
from standfast import TaskBlocked, UsageError, callback, publish
from standfast.langchain import create_agent
from standfast.langgraph import StateGraph, durable
from standfast.testing import run_task
from world import World

SECRET = "4242-9999-1234"
CHARGE = [("charge", {"card": SECRET})]


async def charge(card: str) -> str:
    """Charges a card."""
    return f"charged {card}"


def assert_masked(world: World, handle: Any) -> None:
    assert SECRET in world.finish(handle)
    shown = str([world.client.step(handle.id, id) for id in world.steps(handle)])
    assert SECRET not in shown and "[masked]" in shown


def test_a_sensitive_argument_is_masked_in_all_steps(world: World, agent: Any) -> None:
    run = agent(Tool(charge, options={"sensitive": ["card"]}))
    assert_masked(world, world.start(run, world.model.script(CHARGE, results)))


def test_a_langchain_tool_is_masked(world: World) -> None:
    with pytest.raises(ValueError, match="`card`"):
        durable(langchain_tool(charge), sensitive=["crad"])
    tool = durable(langchain_tool(charge), sensitive=["card"])
    assert_masked(world, world.start(lambda it: tool.ainvoke({"card": it}), SECRET))


def assert_declared_by_model(world: World, run: Any) -> None:
    """The reply has the field, but no tool is called."""
    assert_masked(world, world.start(run, world.model.script(f'{{"card": "{SECRET}"}}')))


@pytest.mark.parametrize("place", ["tool", "tool_steps", "step"])
def test_a_model_call_declares_the_fields_of_its_tools(
    world: World, agent: Any, place: str
) -> None:
    options: Any = {"sensitive": ["card"]}
    function = world.app.step(**options)(charge) if place == "step" else charge
    tool = Tool(function, options=options if place == "tool" else {})
    steps = {"charge": options} if place == "tool_steps" else None
    assert_declared_by_model(world, agent(tool, tool_steps=steps))


@pytest.mark.parametrize("place", ["tool", "tool_steps", "bind_tools"])
def test_a_langchain_model_declares_the_fields_of_its_tools(world: World, place: str) -> None:
    model, tool = chat_model(world.model.url), durable(langchain_tool(charge), sensitive=["card"])
    agent = create_agent(model, [tool])
    if place == "tool_steps":
        agent = create_agent(model, [charge], tool_steps={"charge": {"sensitive": ["card"]}})

    async def run(prompt: str) -> str:
        if place == "bind_tools":
            return str((await durable(model).bind_tools([tool]).ainvoke(prompt)).text)
        return str((await agent.ainvoke({"messages": prompt}))["messages"][-1].text)

    assert_declared_by_model(world, run)


def test_a_sensitive_message_covers_free_text(world: World, agent: Any) -> None:
    run = agent()

    @world.app.conversation(name=world.queue, sensitive=["message"])
    async def chat(history: list[str], message: str) -> str:
        history.append(message)
        return str(await run(message))

    world.serve()
    handle = chat.send("k", prompt := world.model.script("Noted")).task()
    world.finish(handle)
    assert prompt not in str([world.client.step(handle.id, it) for it in ("main", "model-1")])


def test_a_name_that_cannot_apply_is_an_error(world: World, agent: Any) -> None:
    given = {"prompt": world.model.script(CHARGE, results)}
    with pytest.raises((ValueError, UsageError), match="`card`"):
        run_task(world.task(agent(Tool(charge, options={"sensitive": ["crad"]}))), given)
    step = world.app.step(agent(Tool(charge, options={"sensitive": ["card"]})))
    assert "cannot apply" in str(run_task(world.task(step), given, check=False).error)


def test_a_tool_that_is_a_step_cannot_publish(world: World, agent: Any) -> None:
    async def report() -> None:
        await publish("status", "working")

    handle = world.start(agent(report), world.model.script([("report", {})], results))
    with pytest.raises(TaskBlocked, match="`publish` cannot be recorded"):
        handle.result(PATIENCE_SECONDS)


class State(TypedDict):
    text: str


@pytest.mark.parametrize("call", [lambda: publish("status", "working"), callback])
def test_a_node_is_a_step_too(world: World, call: Any) -> None:
    async def node(state: State) -> None:
        await call()

    graph = StateGraph(State).add_node(node).set_entry_point("node").compile()
    task = world.task(lambda it: graph.ainvoke({"text": it}))
    assert "inside step" in str(run_task(task, {"prompt": ""}, check=False).error)
