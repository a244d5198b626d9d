"""Adds steering messages to a run in a conversation's turn."""

from __future__ import annotations

from collections.abc import Sequence
from contextvars import ContextVar
from dataclasses import replace
from typing import Any

from pydantic_ai import ModelMessage, ModelRequest, RunContext, ToolReturnPart, UserPromptPart
from pydantic_ai.messages import (
    MULTI_MODAL_CONTENT_TYPES,
    CachePoint,
    StructuredContent,
    TextContent,
)

from .._agents.transcripts import WITHHELD, Kind, ToPrompt, Transcript, top_level_turn

_CONTENT = (str, TextContent, StructuredContent, CachePoint, *MULTI_MODAL_CONTENT_TYPES)

given_history: ContextVar[Sequence[ModelMessage] | None] = ContextVar(
    "standfast.history", default=None
)
"""The history of the run that is starting. In the copy that hooks get, `[]` looks like none."""


class AgentTranscript(Transcript):
    history_type = list[ModelMessage]
    how_to_save = "history += result.new_messages()"
    #: The latest context, whose `messages` the run appends to.
    _context: RunContext[Any]

    @classmethod
    def begin(
        cls, ctx: RunContext[Any], agent: str, to_prompt: ToPrompt | None
    ) -> AgentTranscript | None:
        turn, given = top_level_turn(), given_history.get()
        if not turn or (given is None and not ctx.messages):
            return None
        transcript = cls(turn, agent, ctx.messages if given is None else given, to_prompt)
        transcript._context = ctx
        return transcript

    async def steer(self, ctx: RunContext[Any]) -> None:
        self._context = ctx
        for message in await self.take():
            ctx.enqueue(ModelRequest([message.item]))

    def item(self, prompt: Any) -> UserPromptPart | None:
        if isinstance(prompt, str):
            return UserPromptPart(prompt)
        parts = list(prompt) if isinstance(prompt, (list, tuple)) else [prompt]
        return UserPromptPart(parts) if all(isinstance(it, _CONTENT) for it in parts) else None

    def has(self, history: Sequence[Any], item: Any) -> bool:
        return any(item in getattr(message, "parts", ()) for message in history)

    def additions(self) -> list[Any]:
        ctx = self._context
        own = [message for message in ctx.messages if message.run_id == ctx.run_id]
        return own if own or ctx.prompt is None else [ModelRequest([UserPromptPart(ctx.prompt)])]

    def kind(self, item: Any) -> Kind:
        if not isinstance(item, ModelRequest):
            return "response" if item.parts else "prompt"
        return "result" if any(map(_is_result, item.parts)) else "prompt"

    def called_tools(self, response: Any) -> dict[str, str]:
        return {call.tool_call_id: call.tool_name for call in response.tool_calls}

    def without_reply(self, items: list[Any]) -> list[Any]:
        manager, calls = self._context.tool_manager, self.called_tools(items[0])
        tools = (manager.tools if manager else None) or {}
        outputs = {name for name, it in tools.items() if it.tool_def.kind == "output"}
        if not (replies := {id for id, name in calls.items() if name in outputs}):
            return items

        def is_kept(part: Any) -> bool:
            return part.part_kind != "text" and getattr(part, "tool_call_id", None) not in replies

        kept = (replace(it, parts=list(filter(is_kept, it.parts))) for it in items)
        return [it for it in kept if it.parts] if calls.keys() - replies else []

    def withheld(self, result: Any) -> Any:
        # A tool's files and extra content are user prompts.
        parts = [it for it in result.parts if not isinstance(it, UserPromptPart)]
        parts = [replace(it, content=WITHHELD) if _is_result(it) else it for it in parts]
        return replace(result, parts=parts)


def _is_result(part: Any) -> bool:
    return isinstance(part, ToolReturnPart)
