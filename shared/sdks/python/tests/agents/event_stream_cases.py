"""Differential cases for LangChain's `stream_events(version="v3")`."""

from typing import Any

from langchain.agents import middleware as layers
from langchain_core.messages import AIMessage
from langgraph.checkpoint.memory import InMemorySaver
from langgraph.graph import START, MessagesState
from langgraph.types import Command, interrupt

from langchain_cases import ASK, LOOKUP, THREAD, Kit, case, responding
from scripted_model import results


async def read(kit: Kit, graph: Any, input: Any) -> Any:
    """Returns the ID and the deltas of each reply, and the final state."""

    def blocking() -> Any:
        run = graph.stream_events(input, THREAD, version="v3")
        return [[list(it.text), it.message_id] for it in run.messages], run.output

    if kit.is_sync:
        return await kit.blocking(blocking)
    run = await graph.astream_events(input, THREAD, version="v3")
    replies = [[[delta async for delta in it.text], it.message_id] async for it in run.messages]
    return replies, await run.output()


@case(LOOKUP, results, modes="sync async")
def events_with_a_replaced_reply(kit: Kit) -> Any:
    @layers.after_model
    def redact(state: Any, runtime: Any) -> Any:
        last = state["messages"][-1]
        return None if last.tool_calls else {"messages": [AIMessage("Redacted", id=last.id)]}

    agent = kit.agent(kit.lookup, middleware=[redact])
    return lambda: read(kit, agent, ASK)


@case("A short draft", modes="async sync", answer=responding(lambda _: "Fine"))
def events_of_a_node_before_an_interrupt(kit: Kit) -> Any:
    model = kit.model()

    def draft(state: Any) -> Any:
        return {"messages": model.invoke(state["messages"])}

    def review(state: Any) -> Any:
        return {"messages": interrupt("Good?")}

    builder = kit.graphs.StateGraph(MessagesState).add_sequence([draft, review])
    graph = builder.add_edge(START, "draft").compile(checkpointer=InMemorySaver())

    async def body() -> Any:
        replies, output = await read(kit, graph, ASK)
        if not kit.env.durable:
            _, output = await read(kit, graph, Command(resume="Fine"))
        return replies, output

    return body


@case("A short reply", modes="async sync")
def events_of_a_model(kit: Kit) -> Any:
    model = kit.model()

    def blocking() -> Any:
        stream = model.stream_events(kit.env.prompt, version="v3")
        return list(stream.text), stream.output

    async def body() -> Any:
        if kit.is_sync:
            return await kit.blocking(blocking)
        stream = await model.astream_events(kit.env.prompt, version="v3")
        return [it async for it in stream.text], await stream.output

    return body
