"""A replay could not tell apart the changes of two LangChain tools whose threads overlap."""

import threading
from dataclasses import dataclass
from typing import Any

from langgraph.prebuilt import ToolRuntime
from test_langchain import agent_of

from world import World

OVERLAP_WAIT_SECONDS = 0.5


@dataclass
class Invoice:
    due: int = 2000


def test_synchronous_tools_that_change_the_context_run_alone(world: World) -> None:
    both = threading.Barrier(2, timeout=OVERLAP_WAIT_SECONDS)

    def fee(cents: int, runtime: ToolRuntime[Invoice]) -> str:
        """Deducts a fee."""
        runtime.context.due -= cents
        try:
            both.wait()
        except threading.BrokenBarrierError:
            return "alone"
        return "together"

    agent = agent_of(world, fee, context_schema=Invoice)

    async def run(prompt: str) -> Any:
        state = await agent.ainvoke({"messages": prompt}, context=(invoice := Invoice()))
        return [invoice.due, *(it.content for it in state["messages"] if it.type == "tool")]

    prompt = world.model.script([("fee", {"cents": 100}), ("fee", {"cents": 50})], "Done")
    assert world.finish(world.start(run, prompt)) == [1850, "alone", "alone"]
