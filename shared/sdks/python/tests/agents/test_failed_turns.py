"""The history of a conversation after an agent's run has raised an exception."""

from __future__ import annotations

import asyncio
import contextlib
from typing import Any

import agents
import pydantic_ai
import pytest
from langchain.agents.middleware import after_agent
from langchain.agents.structured_output import ToolStrategy
from pydantic import BaseModel
from pydantic_ai.capabilities import Hooks

from frameworks import openai_model, pydantic_model
from harness import PATIENCE_SECONDS
from langchain_cases import chat_model
from scripted_model import Failure
from standfast import Permanent, TaskBlocked, TaskFailed
from standfast._agents.transcripts import WITHHELD
from standfast.langchain import create_agent
from standfast.openai_agents import Runner
from standfast.openai_agents._transcripts import REFUSED
from standfast.pydantic_ai import Durability
from world import World

REFUND: Any = [("refund", {})]
STEPS: Any = {"refund": {"effect": "irreversible"}}


async def refund() -> str:
    """Refunds an order."""
    return "refunded"


async def broken() -> str:
    """Always fails."""
    raise Permanent("broken")


TOOLS: Any = [refund, broken]


def check(reply: str) -> str:
    if reply == "Rude":
        raise Permanent("refused")
    return reply


class Chat:
    def __init__(self, world: World, framework: str) -> None:
        self.world, self.framework = world, framework

    async def run(self, history: list[Any], message: str) -> None:
        agent: Any
        url = self.world.model.url
        if self.framework == "langchain":
            agent = create_agent(chat_model(url), TOOLS, tool_steps=STEPS)
            history[:] = (await agent.ainvoke({"messages": [*history, message]}))["messages"]
        elif self.framework.startswith("pydantic"):
            durable = Durability(tool_steps=STEPS, stream=self.framework.endswith("streamed"))
            agent = pydantic_ai.Agent(pydantic_model(url), tools=TOOLS, capabilities=[durable])
            agent.output_validator(check)
            history += (await agent.run(message, message_history=history)).new_messages()
        else:
            await self._run_openai(history, message)

    async def _run_openai(self, history: list[Any], message: str) -> None:
        @agents.output_guardrail
        async def polite(context: Any, agent: Any, reply: str) -> agents.GuardrailFunctionOutput:
            return agents.GuardrailFunctionOutput(None, reply == "Rude")

        model = openai_model(self.world.model.url)
        tools: Any = [agents.function_tool(it, failure_error_function=None) for it in TOOLS]
        agent = agents.Agent("agent", model=model, tools=tools, output_guardrails=[polite])
        input: Any = [*history, {"role": "user", "content": message}]
        if self.framework.endswith("streamed"):
            result = Runner.run_streamed(agent, input, tool_steps=STEPS)
            async for _ in result.stream_events():
                pass
            history[:] = result.to_input_list()
        else:
            history[:] = (await Runner.run(agent, input, tool_steps=STEPS)).to_input_list()

    def fail(self, *script: Any, body: Any = None, **options: Any) -> Any:
        """Runs a turn that completes, and returns a second one once it has failed or blocked."""

        async def chat(history: list[Any], message: str) -> None:
            await (body if body and message == self.prompt else self.run)(history, message)

        world = self.world
        self.prompt = world.model.script(*script)
        self.chat = world.app.conversation(name=f"chat-{world.queue}", **options)(chat)
        world.serve(cache_size=0)
        self.chat.send("k", world.model.script("Hello"))
        turn = self.chat.send("k", self.prompt)
        with pytest.raises(TaskFailed if options else TaskBlocked):
            turn.task(PATIENCE_SECONDS).result(PATIENCE_SECONDS)
        return turn

    def kept(self) -> list[str]:
        """Returns the second turn's messages, as the model gets them in the next one."""
        prompt = self.world.model.script("Bye")
        self.world.finish(self.chat.send("k", prompt).task(PATIENCE_SECONDS))
        messages = self.world.model.requests[prompt][-1]["messages"]
        return ["call" if it.get("tool_calls") else it["content"] for it in messages[2:-1]]


@pytest.fixture(params=["pydantic", "pydantic-streamed", "openai", "openai-streamed", "langchain"])
def chat(request: pytest.FixtureRequest, world: World) -> Chat:
    return Chat(world, request.param)


def test_a_failed_turn_keeps_its_tool_results(chat: Chat) -> None:
    chat.fail(REFUND, Failure(401), on_failure="fail")
    assert chat.kept() == [chat.prompt, "call", "refunded"]


def test_a_blocked_turn_keeps_its_tool_results_when_stopped(chat: Chat) -> None:
    chat.fail(REFUND, Failure(401)).stop()
    assert chat.kept() == [chat.prompt, "call", "refunded"]


@pytest.mark.parametrize("options", [{}, {"on_failure": "fail"}], ids=["blocked", "failed"])
def test_a_retried_turn_saves_its_messages_once(world: World, chat: Chat, options: Any) -> None:
    turn = chat.fail(REFUND, Failure(401), **options)
    world.model.script(REFUND, "Done", prompt=chat.prompt)
    world.retry(turn.task())
    assert chat.kept() == [chat.prompt, "call", "refunded", "Done"]


def test_a_turn_that_fails_after_a_caught_error_keeps_its_tool_results(chat: Chat) -> None:
    async def body(history: list[Any], message: str) -> None:
        with contextlib.suppress(Exception):
            await chat.run(history, message)
        raise Permanent("unrelated")

    chat.fail(REFUND, Failure(401), body=body).stop()
    assert chat.kept() == [chat.prompt, "call", "refunded"]


@pytest.mark.parametrize("ending", ["Draft", Failure(401)], ids=["unsaved", "failed"])
def test_a_second_run_keeps_the_calls_of_the_first(world: World, chat: Chat, ending: Any) -> None:
    second = world.model.script(REFUND, Failure(401))

    async def body(history: list[Any], message: str) -> None:
        with contextlib.suppress(Exception):
            await chat.run(list(history), message)
        await chat.run(history, second)

    chat.fail(REFUND, ending, body=body, on_failure="fail")
    assert chat.kept() == [chat.prompt, "call", "refunded", second, "call", "refunded"]


def test_a_reply_that_the_code_refuses_is_dropped(chat: Chat) -> None:
    async def body(history: list[Any], message: str) -> None:
        await chat.run(list(history), message)
        raise Permanent("refused")

    chat.fail(REFUND, "Draft", body=body).stop()
    assert chat.kept() == [chat.prompt, "call", "refunded"]


def test_a_late_input_guardrail_keeps_the_calls_without_content(world: World) -> None:
    async def body(history: list[Any], message: str) -> None:
        refunded = asyncio.Event()

        class Notify(agents.RunHooks[Any]):
            async def on_tool_end(self, *_: Any, **__: Any) -> None:
                refunded.set()

        @agents.input_guardrail
        async def late(*_: Any) -> agents.GuardrailFunctionOutput:
            await refunded.wait()
            return agents.GuardrailFunctionOutput(None, True)

        agent = agents.Agent("agent", model=openai_model(world.model.url), input_guardrails=[late])
        agent.tools.append(agents.function_tool(refund))
        input: Any = [*history, {"role": "user", "content": message}]
        await Runner.run(agent, input, hooks=Notify(), tool_steps=STEPS)

    chat = Chat(world, "openai")
    chat.fail(REFUND, "Done", body=body, on_failure="fail")
    assert chat.kept() == [REFUSED, "call", WITHHELD]


def test_a_refused_prompt_is_dropped(chat: Chat) -> None:
    chat.fail(Failure(400)).stop()
    assert chat.kept() == []


def test_a_refused_result_is_withheld(chat: Chat) -> None:
    chat.fail(REFUND, REFUND, Failure(400)).stop()
    assert chat.kept() == [chat.prompt, "call", "refunded", "call", WITHHELD]


@pytest.mark.parametrize("chat", ["pydantic", "openai"], indirect=True)
def test_a_refused_reply_is_dropped(chat: Chat) -> None:
    chat.fail(REFUND, "Rude", on_failure="fail")
    assert chat.kept() == [chat.prompt, "call", "refunded"]


def test_a_failed_tool_keeps_earlier_results_and_parallel_calls(chat: Chat) -> None:
    chat.fail(REFUND, [*REFUND, ("broken", {})], on_failure="fail")
    # The parallel refund has either its result or a placeholder, depending on which ends first.
    assert chat.kept()[:-2] == [chat.prompt, "call", "refunded", "call"]


class Reply(BaseModel):
    text: str


@pytest.mark.parametrize("chat", ["pydantic", "langchain"], indirect=True)
@pytest.mark.parametrize("calls", [[], REFUND], ids=["alone", "shared"])
def test_a_refused_structured_reply_is_dropped(world: World, chat: Chat, calls: Any) -> None:
    async def refuse(state: Any, runtime: Any) -> None:
        check("Rude")

    async def refuse_end(ctx: Any, *, node: Any, result: Any) -> Any:
        return check("Rude") if pydantic_ai.Agent.is_end_node(result) else result

    async def body(history: list[Any], message: str) -> None:
        agent: Any
        if chat.framework == "langchain":
            form, guards = ToolStrategy(Reply), [after_agent(refuse)]
            model = chat_model(world.model.url)
            agent = create_agent(model, TOOLS, response_format=form, middleware=guards)
            await agent.ainvoke({"messages": [*history, message]})
        else:
            agent = pydantic_ai.Agent(
                pydantic_model(world.model.url),
                tools=TOOLS,
                output_type=pydantic_ai.ToolOutput(Reply, name="Reply"),
                capabilities=[Durability(), Hooks(after_node_run=refuse_end)],
            )
            await agent.run(message, message_history=history)

    chat.fail(REFUND, [*calls, ("Reply", {"text": "Rude"})], body=body).stop()
    # The last result is withheld if the refusal leaves the framework before the stop arrives.
    endings = [["call", WITHHELD], ["call", "refunded"]] if calls else [[]]
    assert chat.kept() in [[chat.prompt, "call", "refunded", *it] for it in endings]
    assert "Rude" not in str([*world.model.requests.values()][-1])
