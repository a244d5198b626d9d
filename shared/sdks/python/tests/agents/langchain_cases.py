"""LangChain with or without the adapter, and differential cases for its agents."""

import functools
import json
import os
from collections.abc import Callable
from dataclasses import dataclass
from typing import Any

import langchain.agents
import langgraph.func
import langgraph.graph
import openai
from langchain.agents import AgentState
from langchain.agents import middleware as layers
from langchain.agents.structured_output import ProviderStrategy, ToolStrategy
from langchain.tools import ToolRuntime
from langchain_core.messages import RemoveMessage, ToolMessage
from langchain_core.tools import ToolException, tool
from langchain_openai import ChatOpenAI
from langgraph.checkpoint.memory import InMemorySaver
from langgraph.store.memory import InMemoryStore
from langgraph.types import Command
from pydantic import BaseModel, SecretStr

import standfast.langchain
import standfast.langgraph
import standfast.sync
from differential import Env, Suite
from scripted_model import Answer, Failure, results

suite = Suite()

THREAD: Any = {"configurable": {"thread_id": "1"}}
ASK: Any = {"messages": [{"role": "user", "content": Env.prompt}]}
LOOKUP: Any = [("lookup", {"order": "17"})]
TWO_LOOKUPS: Any = [*LOOKUP, ("lookup", {"order": "18"})]


def chat_model(url: str, name: str = "gpt-4o", **fields: Any) -> ChatOpenAI:
    # Loading certificates would take most of the tests' time.
    fields["http_client"] = openai.DefaultHttpxClient(verify=False)
    fields["http_async_client"] = openai.DefaultAsyncHttpxClient(verify=False)
    fields["http_socket_options"] = ()
    key = SecretStr("unused")
    return ChatOpenAI(
        model=name, base_url=url, api_key=key, max_retries=0, stream_usage=True, **fields
    )


class Kit:
    """One run of a case."""

    def __init__(self, env: Env, is_sync: bool) -> None:
        self.env, self.is_sync = env, is_sync
        self.graphs: Any = standfast.langgraph if env.durable else langgraph.graph
        self.functions: Any = standfast.langgraph if env.durable else langgraph.func

        @tool
        def lookup(order: str) -> dict[str, str]:
            """Finds an order."""
            env.effect("lookup", order)
            return {"order": order}

        self.lookup = lookup

    def durable(self, target: Any, **options: Any) -> Any:
        return standfast.langgraph.durable(target, **options) if self.env.durable else target

    def model(self, **fields: Any) -> Any:
        return self.durable(chat_model(self.env.url, **fields))

    def agent(self, *tools: Any, model: Any = None, **fields: Any) -> Any:
        agents: Any = standfast.langchain if self.env.durable else langchain.agents
        return agents.create_agent(model or chat_model(self.env.url), tools, **fields)

    async def blocking(self, code: Callable[[], Any]) -> Any:
        """Runs code as a synchronous task would."""
        outputs: Any = standfast.sync.parallel(code)
        return (await outputs if self.env.durable else outputs)[0]

    async def call(self, graph: Any, method: str, *args: Any, **kwargs: Any) -> Any:
        if self.is_sync:
            return await self.blocking(lambda: getattr(graph, method)(*args, **kwargs))
        return await getattr(graph, f"a{method}")(*args, **kwargs)

    def invoking(self, graph: Any, *inputs: Any, answer: Any = None, **options: Any) -> Any:
        """Returns the task's body. Only the plain run sees interrupts."""

        async def body() -> Any:
            for input in inputs or [ASK]:
                output = await self.call(graph, "invoke", input, THREAD, **options)
                while answer and not self.env.durable and "__interrupt__" in output:
                    resume = {it.id: answer(it.value) for it in output["__interrupt__"]}
                    output = await self.call(graph, "invoke", Command(resume=resume), THREAD)
            return output

        return body

    def streaming(self, graph: Any, input: Any, *modes: str, **options: Any) -> Any:
        options |= {"stream_mode": list(modes), "version": "v2"}

        async def body() -> Any:
            if self.is_sync:
                parts = await self.blocking(lambda: list(graph.stream(input, THREAD, **options)))
            else:
                parts = [part async for part in graph.astream(input, THREAD, **options)]
            assert {part["type"] for part in parts} == set(modes)
            return [[part for part in parts if part["type"] == mode] for mode in modes]

        return body


def case(*turns: Any, modes: str = "async", **fields: Any) -> Callable[[Any], None]:
    """Adds a function of a `Kit` that returns the task's body. Only long runs use all `modes`."""

    def add(build: Any) -> None:
        for mode in modes.split()[: None if os.environ.get("STANDFAST_TEST_LONG") == "1" else 1]:
            function = functools.partial(
                lambda env, mode: build(Kit(env, mode == "sync")), mode=mode
            )
            suite.case(*turns, name=f"{build.__name__}-{mode}", **fields)(function)

    return add


def responding(answer: Callable[[str], Any]) -> Any:
    return lambda item: {"answer": "respond", "input": answer(json.dumps(item["question"]))}


class Order(BaseModel):
    cents: int


@dataclass
class Cart:
    cents: int


class Named(AgentState[Any]):
    name: str


@case(TWO_LOOKUPS, results, modes="sync async", kills=3)
def parallel_tools(kit: Kit) -> Any:
    return kit.invoking(kit.agent(kit.lookup, system_prompt="Be brief."))


@case([("lookup", {"wrong": 1}), ("missing", {})], results)
def invalid_tool_calls(kit: Kit) -> Any:
    return kit.invoking(kit.agent(kit.lookup))


@case([("discount", {})], [("charge", {})], results, kills=5)
def context_store_and_command(kit: Kit) -> Any:
    async def discount(runtime: ToolRuntime[Cart]) -> Command[Any]:
        """Lowers the price."""
        assert runtime.store
        runtime.context.cents -= 10
        await runtime.store.aput(("users",), "1", {"coupon": "used"})
        reply = ToolMessage("ok", tool_call_id=runtime.tool_call_id)
        return Command(update={"name": "Ana", "messages": [reply]})

    @tool(response_format="content_and_artifact")
    def charge(runtime: ToolRuntime[Cart]) -> tuple[str, Order]:
        """Charges the price."""
        item = runtime.store and runtime.store.get(("users",), "1")
        return f"{runtime.state['name']} {item and item.value}", Order(cents=runtime.context.cents)

    agent = kit.agent(discount, charge, state_schema=Named, store=InMemoryStore())
    return lambda: agent.ainvoke(ASK, context=Cart(100))


@case([("Order", {"cents": "many"})], [("Order", {"cents": 5})], kills=2)
def structured_output_by_tool(kit: Kit) -> Any:
    return kit.invoking(kit.agent(response_format=ToolStrategy(Order)))


@case('{"cents": 5}')
def structured_output_by_provider(kit: Kit) -> Any:
    return kit.invoking(kit.agent(response_format=ProviderStrategy(Order)))


@case([("report", {"topic": "sales"})], "It is finished.", modes="sync async", kills=3)
def agent_stream(kit: Kit) -> Any:
    def report(topic: str, runtime: ToolRuntime) -> str:
        """Writes a report."""
        runtime.stream_writer({"progress": (1, 2)})
        return topic

    return kit.streaming(kit.agent(report), ASK, "messages", "updates", "custom", "values")


@case(Answer(calls=LOOKUP, reasoning="I should look."), results, kills=3)
def responses_api_stream(kit: Kit) -> Any:
    agent = kit.agent(kit.lookup, model=chat_model(kit.env.url, "gpt-5", use_responses_api=True))
    return kit.streaming(agent, ASK, "messages", "values")


@case([("fail", {}), ("decline", {})], results)
def tool_errors(kit: Kit) -> Any:
    def fail() -> str:
        """Fails."""
        kit.env.effect("fail")
        raise KeyError("order")

    @tool
    def decline() -> str:
        """Does nothing."""
        raise ToolException("It is closed.")

    decline.handle_tool_error = True
    retry: Any = layers.ToolRetryMiddleware(max_retries=1, retry_on=(KeyError,), initial_delay=0)
    return kit.invoking(
        kit.agent(fail, kit.durable(decline, effect="irreversible"), middleware=[retry])
    )


@case(Failure(400), raises=openai.BadRequestError)
def provider_error(kit: Kit) -> Any:
    return kit.invoking(kit.agent())


@case(lambda request: Failure(503) if request["model"] == "gpt-4o" else "Hi", modes="sync")
def model_fallback(kit: Kit) -> Any:
    fallback: Any = layers.ModelFallbackMiddleware(chat_model(kit.env.url, "gpt-4o-mini"))
    return kit.invoking(kit.agent(middleware=[fallback]))


@case("Hi", scripts={"Summarise": ["A greeting."]}, kills=3)
def summarization(kit: Kit) -> Any:
    terms: Any = {"trigger": ("messages", 3), "keep": ("messages", 1)}
    model = chat_model(kit.env.url)
    layer: Any = layers.SummarizationMiddleware(
        model, summary_prompt="Summarise {messages}", **terms
    )
    history = [("user", "One"), ("ai", "Two"), ("user", Env.prompt)]
    return kit.invoking(kit.agent(middleware=[layer]), {"messages": history})


@case("Hi", modes="sync", kills=5)
def memory_with_removed_messages(kit: Kit) -> Any:
    @layers.after_model
    def forget(state: Any, runtime: Any) -> Any:
        kit.env.effect("forget")
        return {"messages": [RemoveMessage(id=state["messages"][0].id)]}

    return kit.invoking(kit.agent(middleware=[forget], checkpointer=InMemorySaver()), ASK, ASK)


def _decision(request: object) -> Any:
    edit = {"type": "edit", "edited_action": {"name": "lookup", "args": {"order": "1"}}}
    return edit if "'17'" in str(request) else {"type": "reject", "message": "No."}


def _verdict(item: Any) -> Any:
    edit = {"answer": "modify", "input": {"order": "1"}}
    return edit if "'17'" in json.dumps(item) else {"answer": "reject", "note": "No."}


@case(TWO_LOOKUPS, results, answer=_verdict, kills=3)
def human_in_the_loop_per_call(kit: Kit) -> Any:
    review: Any = layers.HumanInTheLoopMiddleware({"lookup": True}, interrupt_mode="per_call")
    agent = kit.agent(kit.lookup, middleware=[review], checkpointer=InMemorySaver())
    return kit.invoking(agent, answer=_decision)


@case(TWO_LOOKUPS, results, answer=_verdict, kills=3)
def human_in_the_loop(kit: Kit) -> Any:
    review: Any = layers.HumanInTheLoopMiddleware({"lookup": True})
    agent = kit.agent(kit.lookup, middleware=[review], checkpointer=InMemorySaver())
    return kit.invoking(
        agent, answer=lambda it: {"decisions": [*map(_decision, it["action_requests"])]}
    )


@case([("research", {})], results, scripts={"Find": [LOOKUP, results]}, modes="sync async", kills=5)
def subagent_with_an_approval(kit: Kit) -> Any:
    inner = kit.agent(kit.durable(kit.lookup, approval=True))

    def research() -> Any:
        """Asks another agent."""
        reply = inner.invoke({"messages": "Find"})["messages"][-1].text
        kit.env.effect("researched")
        return reply

    return kit.invoking(kit.agent(research))


@case([("think", {})], results, refused="would bypass the task's budget")
def unwrapped_model_in_a_tool(kit: Kit) -> Any:
    model = chat_model(kit.env.url)

    def think() -> str:
        """Asks a model."""
        try:
            return model.invoke(Env.prompt).text
        except Exception as error:
            return str(error)

    return kit.invoking(kit.agent(think))


@case("Hi", refused="is not durable")
def unwrapped_agent(kit: Kit) -> Any:
    return kit.invoking(langchain.agents.create_agent(kit.model()))
