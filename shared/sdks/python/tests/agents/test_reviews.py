"""An approval of `HumanInTheLoopMiddleware` covers the run's data that the tool reads."""

from dataclasses import dataclass
from typing import Annotated, Any

import pytest
from langchain.agents import AgentState, create_agent
from langchain.agents.middleware import HumanInTheLoopMiddleware, wrap_tool_call
from langchain_core.runnables import RunnableConfig
from langgraph.prebuilt import InjectedState, ToolRuntime
from langgraph.runtime import get_runtime
from test_langchain import agent_of, asking

from harness import until
from langchain_cases import chat_model
from scripted_model import results
from standfast import App, current_attempt
from standfast.langgraph import durable
from world import World


@dataclass
class Invoice:
    due: int


class State(AgentState[Any]):
    due: int


def fee(runtime: ToolRuntime[Invoice]) -> None:
    """Deducts a fee."""
    runtime.context.due -= 100


def refund(runtime: ToolRuntime[Invoice], note: str = "") -> str:
    """Refunds the invoice."""
    return f"{runtime.context.due}{note}"


async def from_getter() -> int:
    """Refunds the invoice."""
    return get_runtime(Invoice).context.due


def from_state(due: Annotated[int, InjectedState("due")]) -> int:
    """Refunds the invoice."""
    return due


def from_config(config: RunnableConfig) -> Any:
    """Refunds the invoice."""
    return config["configurable"]["due"]


def support(world: World, tool: Any, **options: Any) -> Any:
    review: Any = HumanInTheLoopMiddleware({tool.__name__: True})
    agent = agent_of(world, fee, tool, middleware=[review], state_schema=State, **options)

    async def run(prompt: str) -> Any:
        input, config = {"messages": prompt, "due": 2000}, {"configurable": {"due": 2000}}
        state = await agent.ainvoke(input, config, context=Invoice(2000))
        return [it.content for it in state["messages"] if it.name == tool.__name__]

    return run


def approve(world: World, handle: Any) -> str:
    """Returns the evidence that the approver has seen."""
    world.hold(handle, "approval")
    world.suspended(handle)
    item = world.answer(handle, "approval", "approve")
    return str(item["question"]["asked"]["card"]["evidence"])


@pytest.mark.parametrize("tool", [refund, from_getter, from_state, from_config])
def test_one_approval_shows_the_amount(world: World, tool: Any) -> None:
    handle = world.start(support(world, tool), world.model.script([(tool.__name__, {})], "Done"))
    assert "2000" in approve(world, handle)
    assert world.finish(handle) == ["2000"]


@pytest.mark.parametrize("step", [{}, {"effect": "irreversible"}])
def test_a_change_by_another_tool_needs_a_new_approval(world: World, step: Any) -> None:
    prompt = world.model.script([("fee", {}), ("refund", {})], "Done")
    run = support(world, refund, tool_steps={"refund": step})
    handle = world.start(run, prompt)
    seen = approve(world, handle)

    def is_held() -> bool:
        return any(it["task"] == handle.id for it in world.client.inbox())

    # LangGraph starts the tools in threads, so either can come first.
    until("the refund", lambda: is_held() or "refund-1" in world.steps(handle))
    if is_held():
        assert "1900" in (seen := approve(world, handle))
    (paid,) = world.finish(handle)
    assert paid in seen


def test_a_change_by_middleware_needs_a_new_approval(world: World) -> None:
    @wrap_tool_call
    def surcharge(request: Any, handler: Any) -> Any:
        request.runtime.context.due += 1
        return handler(request)

    agent = agent_of(
        world, refund, middleware=[HumanInTheLoopMiddleware({"refund": True}), surcharge]
    )

    @world.app.task
    def main(prompt: str) -> Any:
        return agent.invoke({"messages": prompt}, context=Invoice(2000))["messages"][-2].content

    handle = main.start(world.model.script([("refund", {})], "Done"))
    world.serve(cache_size=0)
    assert "2000" in approve(world, handle)
    assert "2001" in approve(world, handle)
    assert world.finish(handle) == "2001"


def test_a_deployment_that_changes_the_amount_asks_again(world: World) -> None:
    def deploy(due: int) -> Any:
        world.stop_workers()
        world.app = App(world.server.url, world.server.token, queue=world.queue)
        review: Any = HumanInTheLoopMiddleware({"refund": True})
        agent = agent_of(world, refund, middleware=[review])

        @world.app.task
        def main(prompt: str) -> Any:
            return agent.invoke({"messages": prompt}, context=Invoice(due))["messages"][-2].content

        world.serve(cache_size=0)
        return main

    handle = deploy(2000).start(world.model.script([("refund", {})], "Done"))
    world.hold(handle, "approval")
    world.suspended(handle)
    world.stop_workers()
    assert "2000" in approve(world, handle)
    deploy(9000)
    assert "9000" in approve(world, handle)
    assert world.finish(handle) == "9000"


def test_the_agent_of_a_library_asks_again_with_the_amount(world: World) -> None:
    review: Any = HumanInTheLoopMiddleware({"refund": True})
    model = durable(chat_model(world.model.url))
    agent: Any = durable(create_agent(model, [refund], middleware=[review]))

    async def run(prompt: str) -> Any:
        state = await agent.ainvoke({"messages": prompt}, context=Invoice(2000))
        return state["messages"][-2].content

    handle = world.start(run, world.model.script([("refund", {})], "Done"))
    world.answer(handle, "approval", "approve")
    assert "2000" in approve(world, handle)
    assert world.finish(handle) == "2000"


def test_a_sub_agent_in_a_child_task_asks_once(world: World) -> None:
    review: Any = HumanInTheLoopMiddleware({"refund": True})
    inner = agent_of(world, refund, middleware=[review])
    request = world.model.script([("refund", {})], "Done")
    children: list[str] = []

    async def billing() -> Any:
        """Asks the billing agent."""
        children.append(current_attempt().task)
        state = await inner.ainvoke({"messages": request}, context=Invoice(2000))
        return state["messages"][-2].content

    child = world.task(asking(agent_of(world, billing)))
    handle = world.start(child, world.model.script([("billing", {})], results))

    assert "2000" in approve(world, world.client.task(until("the child", lambda: children)[0]))
    assert "2000" in world.finish(handle)
