"""Differential cases for the patterns in LangGraph's documentation."""

import operator
import random
from typing import Annotated, Any

import langgraph.func
from langchain_core.callbacks import adispatch_custom_event
from langchain_core.output_parsers import StrOutputParser
from langchain_core.tools import tool
from langgraph.cache.memory import InMemoryCache
from langgraph.checkpoint.memory import InMemorySaver
from langgraph.config import get_stream_writer
from langgraph.errors import GraphRecursionError
from langgraph.graph import END, START, MessagesState
from langgraph.prebuilt import ToolNode, tools_condition
from langgraph.runtime import Runtime
from langgraph.types import Command, Overwrite, RetryPolicy, Send, interrupt
from pydantic import BaseModel
from typing_extensions import TypedDict

from langchain_cases import ASK, LOOKUP, THREAD, TWO_LOOKUPS, Cart, Kit, Order, case, responding
from scripted_model import results

EMPTY: Any = {"log": []}
TOPICS = {name: [f"About {name}"] for name in ("cats", "dogs", "owls")}


class Log(TypedDict):
    log: Annotated[list[Any], operator.add]


class Basket(BaseModel):
    orders: list[Order]
    note: str = ""


def sequence(kit: Kit, state: Any = Log, **nodes: Any) -> Any:
    builder = kit.graphs.StateGraph(state).add_sequence(list(nodes.items()))
    return builder.add_edge(START, next(iter(nodes)))


def logging(kit: Kit, name: str) -> Any:
    def node(state: Any) -> Any:
        kit.env.effect(name)
        return {"log": [name]}

    return node


def tool_loop(kit: Kit, tools: Any) -> Any:
    model = kit.model().bind_tools([kit.lookup])

    def chat(state: Any) -> Any:
        reply = model.invoke(state["messages"])
        kit.env.effect("replied")
        return {"messages": [reply]}

    builder = sequence(kit, MessagesState, chat=chat).add_node("tools", tools)
    return builder.add_conditional_edges("chat", tools_condition).add_edge("tools", "chat")


@case(TWO_LOOKUPS, results, modes="sync async", kills=5)
def tool_node(kit: Kit) -> Any:
    return kit.invoking(tool_loop(kit, ToolNode([kit.lookup])).compile())


@case(kills=4)
def closure_variables(kit: Kit) -> Any:
    async def main() -> Any:
        price = 100

        def lower() -> None:
            nonlocal price
            price -= 20

        discount = tool(description="Lowers the price.")(lower)
        discount = kit.durable(discount)
        nodes = {"own": lambda _: lower(), "nested": lambda _: discount.invoke({})}
        builder = sequence(kit, Log, **nodes, charge=lambda _: {"log": [price]})
        return await builder.compile().ainvoke(EMPTY), price

    return main


@case(LOOKUP, results, kills=6)
def own_tool_node(kit: Kit) -> Any:
    lookup = kit.durable(kit.lookup, approval=True, effect="irreversible")

    def tools(state: Any) -> Any:
        return {"messages": [lookup.invoke(call) for call in state["messages"][-1].tool_calls]}

    return kit.invoking(tool_loop(kit, tools).compile())


@case(scripts=TOPICS, modes="sync async", kills=3)
def map_reduce(kit: Kit) -> Any:
    model, builder = kit.model(), kit.graphs.StateGraph(Log)
    builder.add_node("write", lambda topic: {"log": [model.invoke(topic).text]})
    builder.add_node("join", lambda state: {"log": Overwrite([str(state["log"])])}, defer=True)
    builder.add_conditional_edges(START, lambda _: [Send("write", it) for it in TOPICS])
    return kit.invoking(builder.add_edge("write", "join").compile(), EMPTY)


@case(scripts=TOPICS, kills=2)
def batch_in_a_node(kit: Kit) -> Any:
    chain = kit.model() | StrOutputParser()

    def write(state: Any) -> Any:
        topics = random.SystemRandom().sample(list(TOPICS), 3)
        return {"log": sorted(zip(topics, chain.batch(topics), strict=True))}

    return kit.invoking(sequence(kit, write=write, end=logging(kit, "end")).compile(), EMPTY)


@case('{"cents": 5}', kills=3)
def router_with_a_model(kit: Kit) -> Any:
    model = kit.model().with_structured_output(Order)

    def route(state: Any) -> Any:
        order = model.invoke(kit.env.prompt)
        kit.env.effect("routed", order)
        return ["b", "c"] if order.cents else END

    builder = sequence(kit, a=logging(kit, "a")).add_conditional_edges("a", route)
    builder.add_node("b", logging(kit, "b")).add_node("c", logging(kit, "c"))
    return kit.invoking(builder.compile(), EMPTY)


@case(kills=3)
def state_changed_in_place(kit: Kit) -> Any:
    def add(state: Basket) -> Basket:
        state.orders.append(Order(cents=2))
        state.note += "added"
        return state

    def lower(state: Basket) -> None:
        state.orders[0].cents -= 1

    def extend(state: Basket) -> Any:
        return {"orders": [*state.orders, Order(cents=3)]}

    graph = sequence(kit, Basket, add=add, lower=lower, extend=extend).compile()
    return lambda: graph.ainvoke(Basket(orders=[Order(cents=9)]))


@case(kills=3)
def subgraphs_and_commands(kit: Kit) -> Any:
    def leave(to: str) -> Any:
        command: Any = Command(graph=Command.PARENT, goto=to, update={"log": [f"to {to}"]})
        return sequence(kit, leave=lambda _: command).compile()

    called, builder = leave("end"), sequence(kit, added=leave("caller"))
    builder.add_node("caller", lambda state: called.invoke(state))
    return kit.invoking(builder.add_node("end", logging(kit, "end")).compile(), EMPTY)


@case("A long reply.", modes="sync async", kills=3)
def graph_stream(kit: Kit) -> Any:
    model = kit.model(tags=["draft"])

    def write(state: Any) -> Any:
        get_stream_writer()("writing")
        return {"log": [chunk.text for chunk in model.stream(kit.env.prompt)]}

    inner = sequence(kit, write=write).compile()
    graph = sequence(kit, inner=inner, end=logging(kit, "end")).compile()
    return kit.streaming(graph, EMPTY, "messages", "updates", "custom", "tasks", subgraphs=True)


@case("A long reply.", kills=5)
def called_subgraph_with_stream_and_memory(kit: Kit) -> Any:
    model = kit.model()
    inner = sequence(kit, write=lambda _: {"log": [model.invoke(kit.env.prompt).content]})
    called = inner.compile(checkpointer=True)

    def caller(state: Any) -> Any:
        kit.env.effect(output := called.invoke(EMPTY))
        return Command(update=output, goto=END if state["log"] else "caller")

    graph = sequence(kit, caller=caller).compile(InMemorySaver())
    return kit.streaming(graph, EMPTY, "messages", "updates", subgraphs=True)


@case("A long reply.", kills=3)
def stream_events(kit: Kit) -> Any:
    model = kit.model()

    async def write(state: Any) -> Any:
        await adispatch_custom_event("progress", 1)
        return {"log": [(await model.ainvoke(kit.env.prompt)).text]}

    graph = sequence(kit, write=write, end=logging(kit, "end")).compile()

    async def body() -> Any:
        return [(it["event"], it["name"]) async for it in graph.astream_events(EMPTY)]

    return body


def _colour(question: object) -> str:
    return "red" if "First" in str(question) else "blue"


@case(answer=responding(_colour), modes="sync async", kills=3)
def interrupts(kit: Kit) -> Any:
    def twice(state: Any) -> Any:
        kit.env.effect("asking")
        return {"log": [interrupt("First ${{ colour }}?"), interrupt({"draft": "x" * 40_000})]}

    inner = sequence(kit, a=logging(kit, "a"), ask=lambda _: {"log": [interrupt("Inner?")]})
    called = inner.compile()
    builder = sequence(kit, twice=twice).add_node("caller", lambda state: called.invoke(state))
    saver = None if kit.env.durable else InMemorySaver()
    return kit.invoking(builder.add_edge(START, "caller").compile(saver), EMPTY, answer=_colour)


@case(kills=5)
def own_resume_and_time_travel(kit: Kit) -> Any:
    builder = sequence(kit, ask=lambda _: {"log": [interrupt("Colour?")]}, b=logging(kit, "b"))
    graph = kit.durable(builder.compile(InMemorySaver()), interrupts="return")

    async def body() -> Any:
        kit.env.event(await graph.ainvoke(EMPTY, THREAD))
        kit.env.event(await graph.ainvoke(Command(resume="red"), THREAD))
        history = [state async for state in graph.aget_state_history(THREAD)]
        kit.env.event([(state.values, state.next) for state in history])
        return await graph.ainvoke(None, await graph.aupdate_state(history[1].config, {"log": [1]}))

    return body


@case(raises=ConnectionError, kills=2)
def retry_policy(kit: Kit) -> Any:
    def fetch(state: Any) -> None:
        kit.env.effect("fetch")
        raise ConnectionError("unreachable")

    policy = RetryPolicy(max_attempts=2, initial_interval=0, jitter=False)
    builder = kit.graphs.StateGraph(Log).add_node(fetch, retry_policy=policy)
    return kit.invoking(builder.add_edge(START, "fetch").compile(), EMPTY)


@case("Hi", raises=LookupError, kills=3)
def error_after_a_model_call(kit: Kit) -> Any:
    model = kit.model()

    async def check(state: Any) -> None:
        kit.env.effect((await model.ainvoke(kit.env.prompt)).text)
        raise LookupError("no such order")

    return kit.invoking(sequence(kit, check=check).compile(), EMPTY)


@case(raises=GraphRecursionError, kills=2)
def recursion_limit(kit: Kit) -> Any:
    graph = sequence(kit, a=logging(kit, "a")).add_edge("a", "a").compile()
    return kit.invoking(graph.with_config(recursion_limit=2), EMPTY)


@case(scripts=TOPICS, answer=responding(_colour), modes="sync async", kills=3)
def functional_api(kit: Kit) -> Any:
    model = kit.model()

    @kit.functions.task  # type: ignore[untyped-decorator]
    def write(topic: str) -> Any:
        kit.env.effect(text := model.invoke(topic).text)
        return text

    def workflow(topics: list[str]) -> Any:
        drafts = [write(topic) for topic in topics]
        return {"drafts": [it.result() for it in drafts], "colour": interrupt("First?")}

    graph = kit.functions.entrypoint(InMemorySaver())(workflow)
    return kit.invoking(graph, ["cats", "dogs"], answer=_colour)


@case(refused="import `task` from")
def unwrapped_task(kit: Kit) -> Any:
    @langgraph.func.task
    def double(number: int) -> int:
        return number * 2

    return kit.invoking(kit.functions.entrypoint()(lambda n: double(n).result()), 1)


@case(refused="without `cache`")
def node_cache(kit: Kit) -> Any:
    return kit.invoking(sequence(kit, a=logging(kit, "a")).compile(cache=InMemoryCache()), EMPTY)


@case("Hi", refused="changes the run's context")
def context_changed_after_a_model_call(kit: Kit) -> Any:
    model = kit.model()

    def bargain(state: Any, runtime: Runtime[Cart]) -> None:
        runtime.context.cents -= len(model.invoke(kit.env.prompt).text)

    graph = sequence(kit, bargain=bargain).compile()
    return lambda: graph.ainvoke(EMPTY, context=Cart(100))


@case("Hi", refused="would block the worker's event loop")
def blocking_call_in_an_async_node(kit: Kit) -> Any:
    model = kit.model()

    async def chat(state: Any) -> Any:
        return {"messages": model.invoke(state["messages"])}

    return kit.invoking(sequence(kit, MessagesState, chat=chat).compile(), ASK)
