"""Agents in the turns of a conversation, with the framework's history as the state."""

from __future__ import annotations

import asyncio
import json
import threading
from typing import Any

import agents
import pydantic
import pydantic_ai
import pytest
from agents import TResponseInputItem
from agents.extensions.handoff_filters import remove_all_tools
from pydantic_ai import ModelMessage

from frameworks import openai_model, pydantic_model
from harness import PATIENCE_SECONDS, until
from standfast import TaskCancelled, UsageError
from standfast._functions.patches import patch
from standfast._functions.states import decode_state, pack_state
from standfast.openai_agents import Runner, as_tool
from standfast.pydantic_ai import Durability
from standfast.testing import After, crash_test, replay, run_task
from world import World

REFUND: Any = [("refund", {})]
LATE: Any = {"refund": After("2h", True)}


async def refund() -> str:
    return "refunded"


async def lookup() -> str:
    return "found"


class Framework:
    def __init__(self, world: World, name: str) -> None:
        self.world, self.is_streamed = world, name.endswith("streamed")
        self.is_pydantic = name.startswith("pydantic")

    async def run(self, history: Any, prompt: str, **options: Any) -> str:
        """Runs an agent, and saves its messages unless `history` is `None`."""
        agent: Any
        result: Any
        if self.is_pydantic:
            agent = pydantic_ai.Agent(
                pydantic_model(self.world.model.url),
                instructions="Be brief.",
                tools=[pydantic_ai.Tool(refund, requires_approval=True), lookup],
                capabilities=[Durability(stream=self.is_streamed, **options)],
            )
            result = await agent.run(prompt, message_history=history)
            if history is not None:
                history[:] = result.all_messages()
            return str(result.output)
        input: Any = prompt if history is None else [*history, {"role": "user", "content": prompt}]
        agent = options.pop("agent", None) or openai_agent(self.world)
        if self.is_streamed:
            result = Runner.run_streamed(agent, input, **options)
            async for _ in result.stream_events():
                pass
        else:
            result = await Runner.run(agent, input, **options)
        if history is not None:
            history[:] = result.to_input_list()
        return str(result.final_output)

    def chat(self, turn: Any = None, busy: Any = "steer", **options: Any) -> Any:
        async def chat(history: Any, message: Any) -> Any:
            return await (turn or self.run)(history, message, **options)

        kind = list[ModelMessage] if self.is_pydantic else list[TResponseInputItem]
        chat.__annotations__["history"] = kind
        return self.world.app.conversation(name=f"chat-{self.world.queue}", busy=busy)(chat)

    def next_turn_sees(self, chat: Any, state: Any = None) -> list[str]:
        """Returns the history that the model gets in another turn, on the server by default."""
        prompt = self.world.model.script("Bye")
        if state is None:
            self.world.finish(chat.send("k", prompt).task(PATIENCE_SECONDS))
        else:
            run_task(chat, {"message": prompt}, state=state)
        return seen(self.world, prompt)[:-1]


def openai_agent(world: World, *tools: Any, name: str = "agent", **fields: Any) -> Any:
    own = [agents.function_tool(refund, needs_approval=True), agents.function_tool(lookup)]
    return agents.Agent(name, model=openai_model(world.model.url), tools=[*own, *tools], **fields)


def seen(world: World, prompt: str) -> list[str]:
    messages = world.model.requests[prompt][-1]["messages"]
    return [
        "call" if it.get("tool_calls") else it["content"]
        for it in messages
        if it["role"] != "system"
    ]


@pytest.fixture(params=["pydantic", "pydantic-streamed", "openai", "openai-streamed"])
def framework(request: pytest.FixtureRequest, world: World) -> Framework:
    return Framework(world, request.param)


only_openai = pytest.mark.parametrize("framework", ["openai", "openai-streamed"], indirect=True)


@pytest.mark.parametrize("cache_size", [0, 10])
def test_steering_messages_reach_the_model_and_the_state(
    world: World, framework: Framework, cache_size: int
) -> None:
    chat, early = framework.chat(), world.model.script(REFUND)
    late = world.model.script([("lookup", {})], "Done")
    turns = [chat.send("k", text) for text in ("Hello", early)]
    world.serve(cache_size=cache_size)
    task = turns[0].task(PATIENCE_SECONDS)
    world.hold(task, "approval")
    world.suspended(task)
    turns += [chat.send("k", text) for text in ("Wait", late)]
    world.answer(task, "approval", "approve")
    assert [it.result(PATIENCE_SECONDS) for it in turns] == ["Done"] * 4
    expected = ["Hello", early, "call", "refunded", "Wait", late, "call", "found"]
    assert seen(world, late) == expected
    assert framework.next_turn_sees(chat) == [*expected, "Done"]
    replay(chat, task.id)


def test_a_turn_stores_only_its_own_messages(world: World, framework: Framework) -> None:
    chat = framework.chat(busy="queue")
    world.serve(cache_size=0)
    chat.send("k", world.model.script([("lookup", {})], "earlier " * 50))
    task = chat.send("k", world.model.script("Done")).task(PATIENCE_SECONDS)
    world.finish(task)
    assert list(world.steps(task)) == ["turn.state-1", "model-1", "turn.save-1"]
    for step in ("model-1", "turn.save-1"):
        assert "earlier" not in json.dumps(world.client.step(task.id, step))


def test_a_stop_at_an_approval_keeps_messages_and_results(
    world: World, framework: Framework
) -> None:
    chat, prompt = framework.chat(), world.model.script([("lookup", {}), *REFUND])
    turn, _ = chat.send("k", "Hello"), chat.send("k", prompt)
    world.serve(cache_size=0)
    world.hold(task := turn.task(PATIENCE_SECONDS), "approval")
    until("the lookup", lambda: "lookup-1" in world.steps(task))
    turn.stop()
    with pytest.raises(TaskCancelled):
        turn.result(PATIENCE_SECONDS)
    *history, unfinished = framework.next_turn_sees(chat)
    assert history == ["Hello", prompt, "call", "found"] and unfinished != "refunded"


def test_interrupted_turns_keep_their_messages(world: World, framework: Framework) -> None:
    started, release = threading.Event(), threading.Event()

    def slow(_: Any) -> str:
        started.set()
        release.wait(PATIENCE_SECONDS)
        return "Too late"

    chat, prompt = framework.chat(busy="interrupt"), world.model.script([("lookup", {})], slow)
    chat.send("k", "Hello")
    chat.send("k", prompt)
    world.serve()
    assert started.wait(PATIENCE_SECONDS)
    assert framework.next_turn_sees(chat) == ["Hello", prompt, "call", "found"]
    release.set()


def test_other_agents_of_the_turn_do_not_swallow_messages(
    world: World, framework: Framework
) -> None:
    aside, steering = world.model.script("Aside"), world.model.script("Done")

    async def turn(history: Any, message: str) -> None:
        assert await framework.run(None, aside) == "Aside"
        assert await framework.run(list(history), aside, auxiliary=True) == "Aside"
        assert await framework.run(list(history), "Route") == "Done"
        await framework.run(history, message)
        await framework.run(history, aside)

    run_task(framework.chat(turn), {"message": "Hello"}, messages=[steering])
    assert seen(world, aside) == ["Hello", steering, "Done", aside]


def test_an_unsaved_history_fails_the_first_turn(world: World, framework: Framework) -> None:
    async def turn(history: Any, message: str) -> None:
        await framework.run(list(history), message)

    with pytest.raises(UsageError, match="history was not saved"):
        run_task(framework.chat(turn), {"message": world.model.script("Done")})


def test_structured_messages_need_a_conversion(world: World, framework: Framework) -> None:
    options: dict[str, Any] = {}

    async def turn(history: Any, message: Any) -> str:
        return await framework.run(history, message["text"], **options)

    chat, input = framework.chat(turn), {"message": {"text": "Hello"}}
    with pytest.raises(UsageError, match="to_prompt"):
        run_task(chat, input)
    options["to_prompt"] = lambda message: message["text"]
    assert run_task(chat, input, messages=[{"text": world.model.script("Done")}]).output == "Done"


@only_openai
def test_a_session_gets_steering_messages_in_order(world: World, framework: Framework) -> None:
    session, early, late = agents.SQLiteSession("k"), *map(world.model.script, (REFUND, "Done"))

    async def turn(_: Any, message: str) -> None:
        await framework.run(None, message, session=session)

    chat = framework.chat(turn)
    run_task(chat, {"message": "Hello"}, messages=[early, After("1h", late)], approvals=LATE)
    assert framework.next_turn_sees(chat, []) == ["Hello", early, "call", "refunded", late, "Done"]
    session.close()


@only_openai
def test_guardrails_check_steering_messages(world: World, framework: Framework) -> None:
    @agents.input_guardrail
    async def polite(context: Any, agent: Any, input: Any) -> agents.GuardrailFunctionOutput:
        return agents.GuardrailFunctionOutput(None, "Rude" in str(input))

    chat = framework.chat(agent=openai_agent(world, input_guardrails=[polite]))
    with pytest.raises(agents.InputGuardrailTripwireTriggered):
        run_task(chat, {"message": "Hello"}, messages=["Rude"])
    assert not world.model.requests["Rude"]


@only_openai
def test_a_message_passes_a_sub_agent_and_a_handoff(world: World, framework: Framework) -> None:
    replies: Any = iter([[("transfer_to_billing", {})], "Done"])
    inner, late = world.model.script(REFUND, "Inner"), world.model.script(lambda _: next(replies))
    prompt = world.model.script([("helper", {"input": inner})])
    handoff = agents.handoff(openai_agent(world, name="billing"), input_filter=remove_all_tools)
    helper = as_tool(openai_agent(world), "helper", "Helps")
    chat = framework.chat(agent=openai_agent(world, helper, handoffs=[handoff]))
    run = run_task(chat, {"message": prompt}, messages=[After("1h", late)], approvals=LATE)
    assert (run.output, seen(world, late)) == ("Done", [prompt, late])
    assert framework.next_turn_sees(chat, run.state) == [prompt, "call", "Inner", late, "Done"]


class Profile(pydantic.BaseModel):
    notes: list[str] = []
    history: list[ModelMessage] = []


def test_a_pydantic_sub_agent_leaves_messages_to_its_caller(world: World) -> None:
    inner, late = world.model.script(REFUND, "Inner"), world.model.script("Done")
    agent = pydantic_ai.Agent(pydantic_model(world.model.url), capabilities=[Durability()])

    @agent.tool_plain(durable=False)
    async def helper() -> str:
        return await Framework(world, "pydantic").run([], inner)

    @world.app.conversation(busy="steer")
    async def chat(profile: Profile, message: str) -> None:
        result = await agent.run(message, message_history=profile.history)
        profile.history += result.new_messages()

    prompt = world.model.script([("helper", {})])
    run = crash_test(chat, {"message": prompt}, messages=[After("1h", late)], approvals=LATE)
    assert seen(world, late) == [prompt, "call", "Inner", late]
    assert late in repr(run.state.history)
    assert prompt in repr(run_task(chat, {"message": prompt}, cancel="1h").state.history)


@pytest.mark.filterwarnings("error::UserWarning")  # The generic codec makes Pydantic AI warn.
def test_pydantic_messages_use_their_own_serializer() -> None:
    image = pydantic_ai.BinaryImage(b"\xff\x00", media_type="image/png")
    history = asyncio.run(pydantic_ai.Agent("test", tools=[lookup]).run([image])).all_messages()
    for state, kind in (
        (history, Any),
        (history, list[ModelMessage]),
        ({"history": history}, dict),
        (Profile(notes=["a"], history=history), Profile),
    ):
        stored = pack_state(state, kind)
        assert (loaded := decode_state(stored, kind)) == state
        assert not patch(stored, pack_state(loaded, kind))["value"]


@pytest.mark.parametrize("method", ["pydantic.run_sync", "pydantic.run_stream", "openai.run_sync"])
def test_other_ways_to_run_an_agent_are_steered(world: World, method: str) -> None:
    agent = pydantic_ai.Agent(pydantic_model(world.model.url), capabilities=[Durability()])

    def blocking(history: list[Any], message: str) -> None:
        if method.startswith("pydantic"):
            history += agent.run_sync(message, message_history=history).new_messages()
        else:
            history.append({"role": "user", "content": message})
            history[:] = Runner.run_sync(openai_agent(world), history).to_input_list()

    async def streaming(history: list[Any], message: str) -> None:
        async with agent.run_stream(message, message_history=history) as result:
            await result.get_output()
        history += result.new_messages()

    turn: Any = streaming if method.endswith("stream") else blocking
    chat, late = world.app.conversation(busy="steer")(turn), world.model.script("Done")
    run = run_task(chat, {"message": "Hello"}, messages=[late])
    assert seen(world, late) == ["Hello", late] and late in repr(run.state)
