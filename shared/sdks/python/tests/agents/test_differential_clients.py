"""Agents without a framework behave the same in a task, even if their worker is killed."""

import asyncio
import functools
import itertools
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import anthropic
import openai
import pydantic
import pytest

from differential import Env, Suite
from plain_clients import APIS, USD, ask, ask_sync, connect, send
from scripted_model import Answer, Failure, Raw, results
from standfast import run_step

suite = Suite()
ARGUMENTS = {"z": 1.0, "a": 2**70, "m": 0.1 + 0.2, "$python": "é\0"}
LOOKUP = Answer("One moment.", [("lookup", ARGUMENTS)], reasoning="It needs a lookup.")
USAGE: dict[str, Any] = {"stream_options": {"include_usage": True}}


async def step(env: Env, work: Any) -> Any:
    return await (run_step("work", work) if env.durable else work())


async def lookup(env: Env) -> str:
    async def work() -> str:
        env.effect("lookup")
        return "found"

    return str(await step(env, work))


def tool_turn(api: str, reply: Any, result: str) -> list[Any]:
    if api == "chat":
        message = reply.choices[0].message
        return [
            message,
            {"role": "tool", "tool_call_id": message.tool_calls[0].id, "content": result},
        ]
    if api == "responses":
        output = {"type": "function_call_output", "call_id": reply.output[-1].call_id}
        return [*reply.output, output | {"output": result}]
    block = {"type": "tool_result", "tool_use_id": reply.content[-1].id, "content": result}
    return [{"role": "assistant", "content": reply.content}, {"role": "user", "content": [block]}]


async def tool_loop(api: str, stream: bool, env: Env) -> Any:
    async def turn() -> Any:
        if not stream:
            return await send(api, client, history)
        async with send(api, client, history, "stream", **USAGE if api == "chat" else {}) as events:
            async for event in events:
                env.event(event.to_json(warnings=False))
            noun = {"chat": "completion", "responses": "response", "messages": "message"}[api]
            return await getattr(events, f"get_final_{noun}")()

    async with connect(api, env.url, durable=env.durable) as client:
        history = [{"role": "user", "content": env.prompt}]
        first = await turn()
        history += tool_turn(api, first, await lookup(env))
        return [it.to_json(warnings=False) for it in (first, await turn())]


async def sync_client(api: str, stream: bool, env: Env) -> Any:
    client = connect(api, env.url, sync=True, durable=env.durable)
    fields = {"stream": stream, **(USAGE if stream and api == "chat" else {})}

    async def work() -> Any:
        # Paused cases would use up the threads of the default executor.
        call = functools.partial(ask_sync, api, client, env.prompt, **fields)
        return await asyncio.get_running_loop().run_in_executor(ThreadPoolExecutor(1), call)

    return [await work(), await step(env, work)]


async def refusal(api: str, stream: bool, env: Env) -> Any:
    async with connect(api, env.url, durable=env.durable) as client:
        with pytest.raises((openai.BadRequestError, anthropic.BadRequestError)) as caught:
            await ask(api, client, env.prompt, stream=stream, **USAGE if api == "chat" else {})
    error: Any = caught.value
    return [repr(error), error.body, error.request_id, await lookup(env)]


TOO_LONG = Failure(400, {"x-request-id": "r1", "request-id": "r1"}, "context_length_exceeded")
PATTERNS: Any = [
    (tool_loop, [LOOKUP, results], 3),
    (sync_client, ["It is done."], 2),
    (refusal, [TOO_LONG], 2),
]
for (pattern, turns, kills), api, stream in itertools.product(PATTERNS, APIS, (False, True)):
    name = f"{pattern.__name__}_{api}{'_streamed' * stream}"
    suite.case(*turns, name=name, kills=kills)(functools.partial(pattern, api, stream))


class Order(pydantic.BaseModel):
    cents: int


@suite.case("first", '{"cents": 5}', kills=2)
async def stored_history_and_structured_output(env: Env) -> Any:
    async with connect("responses", env.url, durable=env.durable) as client:
        first = await send("responses", client, env.prompt)
        fields = {"previous_response_id": first.id, "text_format": Order}
        return (await send("responses", client, "More", "parse", **fields)).output_parsed


@suite.case(Answer("cut short", output_tokens=50), raises=openai.LengthFinishReasonError)
async def an_own_limit_cuts_the_reply(env: Env) -> Any:
    async with connect("chat", env.url, durable=env.durable) as client:
        await send("chat", client, env.prompt, "parse", response_format=Order, max_tokens=5)


@suite.case(scripts={it: [it.upper()] for it in ("one", "two", "three")})
def parallel_calls_on_a_shared_client(env: Env) -> Any:
    client = connect("messages", env.url, durable=env.durable)
    return lambda: asyncio.gather(*(ask("messages", client, it) for it in ("one", "two", "three")))


@suite.case(LOOKUP, results, kills=3)
async def anthropic_tool_runner(env: Env) -> Any:
    @anthropic.beta_async_tool(name="lookup")
    async def tool(**_: Any) -> str:
        """Finds an order."""
        return await lookup(env)

    async with connect("messages", env.url, durable=env.durable) as client:
        runner = send("messages", client.beta, env.prompt, "tool_runner", tools=[tool])
        return (await runner.until_done()).content[0].text


@suite.case(
    Raw([{"type": "error", "error": {"type": "invalid_request_error", "message": "no"}}]),
    raises=anthropic.APIStatusError,
)
async def an_error_in_a_stream(env: Env) -> Any:
    async with connect("messages", env.url, durable=env.durable) as client:
        await ask("messages", client, env.prompt, stream=True)


@suite.case(Raw({"data": [{"embedding": [0.1]}], "usage": {"prompt_tokens": 1000}}), kills=2)
async def other_endpoints(env: Env) -> Any:
    async with connect("chat", env.url, durable=env.durable) as client:
        await client.moderations.create(input=env.prompt)
        return await client.embeddings.create(model="text-embedding-3-small", input=env.prompt)


test_same_behaviour = suite.as_test()


@pytest.mark.parametrize("api", APIS)
def test_each_call_is_charged_once(api: str) -> None:
    for name, suffix in itertools.product(("tool_loop", "sync_client"), ("", "_streamed")):
        assert suite.comparison(f"{name}_{api}{suffix}").killed.spent["usd"] == 2 * USD[api]
    assert not suite.comparison(f"refusal_{api}").killed.spent.get("usd")


def test_embeddings_are_charged() -> None:
    killed = suite.comparison("other_endpoints").killed
    assert (killed.steps, killed.spent["usd"]) == (["request-1", "model-1"], 0.00002)
