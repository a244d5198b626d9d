"""Pydantic AI's outputs, streams, models and errors are the same in a task, and after kills."""

import asyncio
import functools
from dataclasses import dataclass
from typing import Any

import openai
import pydantic_ai as ai
from pydantic_ai import RunContext
from pydantic_ai.capabilities import Hooks, ModelFallback, ProcessHistory
from pydantic_ai.models.fallback import FallbackModel
from pydantic_ai.models.wrapper import WrapperModel
from pydantic_graph import GraphBuilder

from differential import Env, Suite
from pydantic_cases import (
    APIS,
    LOOKUP,
    Stock,
    agent,
    calls,
    lookup_tool,
    model,
    run,
    summary,
    warm_up,
)
from scripted_model import Answer, Failure, Reply, results

setup_module = warm_up
suite = Suite()
STOCK = '{"left": 12, "due": "2031-05-06"}'


@suite.case([("final_result", {"left": -1})], [("final_result", STOCK)], kills=2)
async def an_output_validator(env: Env) -> Any:
    shop = agent(env, output_type=Stock, system_prompt="Count.")

    @shop.output_validator
    def positive(stock: Stock) -> Stock:
        if stock.left < 0:
            raise ai.ModelRetry("count again")
        return stock

    return await run(env, shop)


@suite.case(STOCK, kills=2)
async def native_and_prompted_output(env: Env) -> Any:
    modes = ai.NativeOutput(Stock), ai.PromptedOutput(Stock)
    return [await run(env, agent(env), output_type=mode) for mode in modes]


@suite.case([("final_result", {"query": "Help"})], scripts={"Help": [LOOKUP, results]}, kills=2)
async def a_handoff_in_an_output_function(env: Env) -> Any:
    async def hand_off(ctx: RunContext[None], query: str) -> Any:
        return (await agent(env, lookup_tool(env)).run(query, usage=ctx.usage)).output

    return await run(env, agent(env, output_type=hand_off))


@suite.case("no", "never", raises=ai.UnexpectedModelBehavior, kills=2)
async def exhausted_output_retries(env: Env) -> Any:
    return await run(env, agent(env, output_type=Stock))


@suite.case("Hi.", scripts={"More": ["More."], "Sum up": ["A greeting."]}, kills=3)
async def a_summarised_history(env: Env) -> Any:
    async def summarise(messages: list[ai.ModelMessage]) -> list[ai.ModelMessage]:
        if len(messages) == 1:
            return messages
        result = await agent(env).run("Sum up", message_history=messages[:-1])
        return result.new_messages() + messages[-1:]

    chat = agent(env, capabilities=[ProcessHistory(summarise)])
    first = await chat.run([env.prompt, ai.BinaryContent(b"\x89PNG", media_type="image/png")])
    return summary(await chat.run("More", message_history=first.all_messages()))


@suite.case(LOOKUP, [("final_result", STOCK)], kills=4)
def saving_the_messages_in_a_step(env: Env) -> Any:
    async def save(messages: bytes) -> None:
        env.effect(len(ai.ModelMessagesTypeAdapter.validate_json(messages)))

    step: Any = env.app.step(save) if env.durable else save
    shop = agent(env, lookup_tool(env), output_type=Stock, system_prompt="Count.")

    async def main() -> None:
        await step((await shop.run(env.prompt)).new_messages_json())

    return main


@suite.case(LOOKUP, results, scripts={"Other": [[("lookup", {"order": "2"})], results]}, kills=3)
async def parallel_runs(env: Env) -> Any:
    shop = agent(env, lookup_tool(env))
    return list(map(summary, await asyncio.gather(shop.run(env.prompt), shop.run("Other"))))


@suite.case("Draft", scripts={"Draft": ["Approved"]}, kills=2)
async def agents_in_a_graph(env: Env) -> Any:
    async def ask(ctx: Any) -> Any:
        return (await agent(env).run(ctx.inputs)).output

    graph: Any = GraphBuilder(input_type=str, output_type=str)
    write, review = graph.step(ask, node_id="write"), graph.step(ask, node_id="review")
    for edge in ((graph.start_node, write), (write, review), (review, graph.end_node)):
        graph.add_edge(*edge)
    return await graph.build().run(inputs=env.prompt)


@suite.case(LOOKUP, results, kills=3)
async def nodes_and_hooks(env: Env) -> Any:
    async def after(ctx: Any, *, result: Any, **call: Any) -> Any:
        env.event(result)
        return result.left

    shop = agent(env, lookup_tool(env), capabilities=[Hooks(after_tool_execute=after)])
    async with shop.iter(env.prompt, timeout=3600) as nodes:
        async for node in nodes:
            env.event(type(node).__name__)
    return summary(nodes.result)


@dataclass(kw_only=True)
class ProgressEvent(ai.CustomEvent):
    done: int


def note(env: Env, event: Any) -> None:
    part = getattr(event, "part", None)
    fields = [getattr(event, name, None) for name in ("index", "delta", "done", "tool_name")]
    env.event(
        type(event).__name__, fields, part.content if isinstance(part, ai.ToolReturnPart) else part
    )


async def stream_events(api: str, env: Env) -> Any:
    shop = agent(env, lookup_tool(env), model=APIS[api](env.url))
    async with shop.run_stream_events(env.prompt) as events:
        async for event in events:
            note(env, event)
    assert isinstance(event, ai.AgentRunResultEvent)
    return summary(event.result)


for api in APIS:
    turns = Answer("Let me look.", LOOKUP, reasoning="I need the order."), "It is in stock."
    suite.case(*turns, name=f"events_of_{api}", kills=3)(functools.partial(stream_events, api))


@suite.case(calls("work"), "Done.", kills=3)
async def a_tool_emits_and_enqueues(env: Env) -> Any:
    async def work(ctx: RunContext[None]) -> None:
        await ctx.emit(ProgressEvent(done=1))
        ctx.enqueue("Be brief.")

    async def handler(ctx: Any, events: Any) -> None:
        async for event in events:
            note(env, event)

    return await run(env, agent(env, work), event_stream_handler=handler)


@suite.case(LOOKUP, "It is in stock.", kills=3)
async def streamed_text(env: Env) -> Any:
    async with agent(env, lookup_tool(env)).run_stream(env.prompt) as result:
        return [it async for it in result.stream_text(delta=True, debounce_by=None)], summary(
            result
        )


def spare(status: int, reply: Reply) -> Any:
    return lambda request: reply if request["model"] == "gpt-4o-mini" else Failure(status)


@suite.case(spare(400, [("final_result", STOCK)]))
async def streamed_output_of_a_fallback_model(env: Env) -> Any:
    models = FallbackModel(model(env), model(env, "gpt-4o-mini"))
    async with agent(env, model=models, output_type=Stock).run_stream(env.prompt) as result:
        return [it async for it in result.stream_output(debounce_by=None)]


@suite.case(spare(503, "Spare."), kills=2)
async def a_fallback_capability(env: Env) -> Any:
    shop = agent(env, capabilities=[ModelFallback(model(env, "gpt-4o-mini"))])
    return await run(env, shop, model_settings={"max_retries": 0})


@suite.case(Failure(400))
async def all_fallbacks_fail(env: Env) -> Any:
    try:
        await run(env, agent(env, model=FallbackModel(model(env), model(env, "gpt-4o-mini"))))
    except ai.FallbackExceptionGroup as group:
        errors: Any = group.exceptions
        return [(it.model_name, it.status_code) for it in errors]


@suite.case(Failure(400, code="context_length_exceeded"))
async def a_provider_error(env: Env) -> Any:
    try:
        await run(env, agent(env))
    except ai.ModelHTTPError as error:
        assert isinstance(error, ai.exceptions.ModelContextWindowExceededError)
        assert isinstance(error.__cause__, openai.BadRequestError)
        return str(error), error.status_code, error.body, error.__cause__.code


class Seeded(WrapperModel):
    async def request(
        self, messages: Any, model_settings: Any, model_request_parameters: Any
    ) -> Any:
        settings: Any = {**(model_settings or {}), "seed": 7}
        return await super().request(messages, settings, model_request_parameters)


@suite.case("Hi.", kills=2)
async def the_time_zones_of_messages(env: Env) -> Any:
    async with agent(env).run_stream(env.prompt) as streamed:
        await streamed.get_output()
    whole = await agent(env).run(env.prompt)
    messages: list[Any] = streamed.all_messages() + whole.all_messages()
    return [(it.timestamp.tzinfo, getattr(it, "provider_details", None)) for it in messages]


@suite.case("Hi.", kills=2)
async def a_model_for_one_run(env: Env) -> Any:
    own = model(env)
    first = await run(env, ai.Agent(), model=own)
    return first, await run(env, ai.Agent(own), model=Seeded(own))


@suite.case(Answer("A long reply.", output_tokens=12_000), limits={"usd": 5})
async def a_long_reply_under_a_budget(env: Env) -> Any:
    return await run(env, agent(env))


@suite.case(Answer("A long reply.", output_tokens=100), limits={"usd": 0.05})
async def a_reply_that_its_own_limit_cuts(env: Env) -> Any:
    return await run(env, agent(env, model_settings={"extra_body": {"max_tokens": 50}}))


@suite.case(Answer("Hi.", fields={"service_tier": "priority"}))
async def the_priority_tier(env: Env) -> Any:
    return await run(env, agent(env, model=model(env, "gpt-5.2")))


test_same_behaviour = suite.as_test()


def test_the_tier_of_the_response_sets_the_price() -> None:
    assert suite.comparison("the_priority_tier").task.spent["usd"] == 0.00063
