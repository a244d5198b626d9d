"""Builds the same agent with each framework."""

from __future__ import annotations

import ssl
from collections.abc import Awaitable, Callable, Sequence
from dataclasses import dataclass, field
from typing import Any

import agents
import openai
import pydantic_ai
from pydantic_ai.models.openai import OpenAIChatModel, OpenAIResponsesModel
from pydantic_ai.providers.openai import OpenAIProvider

from standfast import Step, Task
from standfast.openai_agents import Runner, as_tool, step_options
from standfast.pydantic_ai import Durability
from standfast.usage import set_price

TURNS_MAX = 1000
MODEL = "test-model"

agents.set_trace_processors([])
agents.set_tracing_disabled(True)
# A scripted response costs $0.02.
set_price(MODEL, input=100, output=1000)

# Loading certificates for each client would take most of a test's time.
_TLS = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)

RunAgent = Callable[[str], Awaitable[str]]


@dataclass
class Tool:
    function: Any
    approval: bool = False
    options: Any = field(default_factory=dict)


@dataclass
class Spec:
    url: str
    tools: Sequence[Tool] = ()
    model: str = MODEL
    instructions: str | None = "Be brief."
    settings: Any = field(default_factory=lambda: {"max_tokens": 20})
    model_step: Any = field(default_factory=lambda: {"retry": {"backoff": "1ms"}})
    tool_steps: Any = None
    stream: bool = False
    responses_api: bool = False


def client(url: str) -> openai.AsyncOpenAI:
    http = openai.DefaultAsyncHttpxClient(verify=_TLS, trust_env=False)
    # A worker that runs many cases on a busy machine can miss the default of 5 s for connecting.
    return openai.AsyncOpenAI(base_url=url, api_key="unused", http_client=http, timeout=600)


def pydantic_model(url: str, name: str = MODEL, *, responses_api: bool = False) -> Any:
    kind = OpenAIResponsesModel if responses_api else OpenAIChatModel
    return kind(name, provider=OpenAIProvider(openai_client=client(url)))


def openai_model(url: str, name: str = MODEL, *, responses_api: bool = False) -> agents.Model:
    kind = agents.OpenAIResponsesModel if responses_api else agents.OpenAIChatCompletionsModel
    return kind(name, client(url))


def with_pydantic_ai(spec: Spec) -> RunAgent:
    agent = pydantic_ai.Agent(
        pydantic_model(spec.url, spec.model, responses_api=spec.responses_api),
        instructions=spec.instructions,
        model_settings=spec.settings,
        tools=[
            pydantic_ai.Tool(
                tool.function, requires_approval=tool.approval, metadata={"standfast": tool.options}
            )
            for tool in spec.tools
        ],
        capabilities=[
            Durability(model_step=spec.model_step, tool_steps=spec.tool_steps, stream=spec.stream)
        ],
    )

    async def run(prompt: str) -> str:
        limits = pydantic_ai.UsageLimits(request_limit=TURNS_MAX)
        return (await agent.run(prompt, usage_limits=limits)).output

    return run


def _openai_tool(tool: Tool) -> agents.FunctionTool:
    make: Any = as_tool if isinstance(tool.function, (Step, Task)) else agents.function_tool
    return step_options(**tool.options)(make(tool.function, needs_approval=tool.approval))


def with_openai_agents(spec: Spec) -> RunAgent:
    agent = agents.Agent(
        name="agent",
        model=openai_model(spec.url, spec.model, responses_api=spec.responses_api),
        instructions=spec.instructions,
        model_settings=agents.ModelSettings(**spec.settings),
        tools=[_openai_tool(tool) for tool in spec.tools],
    )

    async def run(prompt: str) -> str:
        options = {"max_turns": TURNS_MAX, "model_step": spec.model_step}
        options["tool_steps"] = spec.tool_steps
        if not spec.stream:
            return str((await Runner.run(agent, prompt, **options)).final_output)
        result = Runner.run_streamed(agent, prompt, **options)
        events: list[Any] = [e async for e in result.stream_events()]
        raw = [event.data for event in events if event.type == "raw_response_event"]
        text = "".join(e.delta for e in raw if e.type == "response.output_text.delta")
        assert text.endswith(result.final_output)
        return str(result.final_output)

    return run


FRAMEWORKS = {"pydantic_ai": with_pydantic_ai, "openai_agents": with_openai_agents}
