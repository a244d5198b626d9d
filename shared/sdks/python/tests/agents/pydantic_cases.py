"""Building blocks of the differential cases for Pydantic AI."""

from __future__ import annotations

from dataclasses import dataclass, field
from datetime import date
from typing import Any

import anthropic
from pydantic import BaseModel
from pydantic_ai import (
    AbstractToolset,
    Agent,
    FunctionToolset,
    RunContext,
    Tool,
    ToolDefinition,
    ToolsetTool,
)
from pydantic_ai.models.anthropic import AnthropicModel
from pydantic_ai.providers.anthropic import AnthropicProvider
from pydantic_core import SchemaValidator, core_schema

from differential import Env
from frameworks import pydantic_model
from standfast import App
from standfast.testing import run_task

MODEL = "gpt-4o"
LOOKUP = [("lookup", {"order": "17"})]


def _claude(url: str) -> AnthropicModel:
    client = anthropic.AsyncAnthropic(base_url=url.removesuffix("/v1"), api_key="unused")
    return AnthropicModel("claude-sonnet-4-6", provider=AnthropicProvider(anthropic_client=client))


APIS: dict[str, Any] = {
    "chat": lambda url: pydantic_model(url, MODEL),
    "responses": lambda url: pydantic_model(url, "gpt-5.2", responses_api=True),
    "messages": _claude,
}


class Stock(BaseModel):
    left: int
    due: date = date(2030, 1, 2)


@dataclass
class Cart:
    price: int = 100
    seen: list[Stock] = field(default_factory=list)
    connection: Any = None


class OutOfStock(Exception):
    def __init__(self, item: str) -> None:
        super().__init__(f"no {item}")
        self.item = item


def calls(*names: str) -> list[tuple[str, Any]]:
    return [(name, {}) for name in names]


def model(env: Env, name: str = MODEL, **options: Any) -> Any:
    return pydantic_model(env.url, name, **options)


def agent(env: Env, *tools: Any, **options: Any) -> Agent[Any, Any]:
    """Has nothing of Standfast, so all three runs execute the same code."""
    return Agent(options.pop("model", None) or model(env), tools=tools, **options)


def lookup_tool(env: Env) -> Any:
    async def lookup(order: str) -> Stock:
        env.effect("lookup", order)
        return Stock(left=int(order))

    return lookup


def summary(result: Any) -> Any:
    fields = ("part_kind", "content", "args", "metadata", "signature", "provider_details")
    parts = [part for message in result.all_messages() for part in message.parts]
    shown = [[getattr(part, name, None) for name in fields] for part in parts]
    return getattr(result, "output", None), result.usage, shown


async def run(env: Env, agent: Agent[Any, Any], **options: Any) -> Any:
    return summary(await agent.run(env.prompt, **options))


def warm_up() -> None:
    """Builds the validators of stored results once, instead of in every forked worker."""

    @App().task
    async def main() -> None:
        tools = FunctionToolset[None]([Tool(lambda: 1, name="one")])
        agent = Agent[None]("test", toolsets=[lambda _: tools])
        await agent.run("Hello")
        async with agent.run_stream("Hello") as result:
            await result.get_output()

    run_task(main, {})


class Counter(AbstractToolset[Any]):
    """A custom toolset with state for each run. It awaits `work` with the number of each call."""

    id = None

    def __init__(self, work: Any) -> None:
        self.work, self.count = work, 0

    async def for_run(self, ctx: RunContext[Any]) -> Counter:
        return Counter(self.work)

    async def get_tools(self, ctx: RunContext[Any]) -> dict[str, ToolsetTool[Any]]:
        tool = ToolsetTool(
            toolset=self,
            tool_def=ToolDefinition(name="count", description=f"Called {self.count} times"),
            max_retries=1,
            args_validator=SchemaValidator(core_schema.any_schema()),
        )
        return {"count": tool}

    async def call_tool(self, name: str, tool_args: Any, ctx: Any, tool: Any) -> Any:
        self.count += 1
        return await self.work(self.count)
