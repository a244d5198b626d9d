"""Adds steering messages to an agent in a conversation's turn, and saves a stopped run."""

from __future__ import annotations

from collections.abc import Collection, Sequence
from typing import Any

from langchain_core.messages import AIMessage, AnyMessage, HumanMessage, ToolMessage
from langgraph.graph import add_messages
from langgraph.types import Command

from .._agents.transcripts import WITHHELD, Kind, ToPrompt, Transcript, top_level_turn

_NO_RESULT = "This call was interrupted, and may not have run."


class AgentTranscript(Transcript):
    history_type = list[AnyMessage]
    how_to_save = 'history[:] = result["messages"]'
    #: The messages that were taken, but that the graph's state does not have yet.
    pending: list[Any]
    is_steered = True
    _messages: Any
    #: The IDs of the last response's calls that are a structured reply.
    _replies: Collection[str] = ()

    @classmethod
    def begin(
        cls, agent: str, given: Any, to_prompt: ToPrompt | None, *, has_checkpointer: bool
    ) -> AgentTranscript | None:
        """A run that continues neither the state's history nor a thread is only observed."""
        if not (turn := top_level_turn()):
            return None
        previous = turn.transcript
        transcript = cls(turn, agent, given if isinstance(given, list) else [given], to_prompt)
        if transcript._history is None and not has_checkpointer:
            turn.transcript, transcript.is_steered = previous, False
        transcript.is_external, transcript.pending, transcript._messages = has_checkpointer, [], []
        return transcript

    async def steer(self) -> None:
        for message in await self.take():
            message.is_stored = self.is_external
            self.pending.append(message.item)

    def note_request(self, messages: list[Any]) -> None:
        self._messages, self._replies = list(messages), ()

    def note_update(self, output: Any) -> None:
        for update in output if isinstance(output, list) else [output]:
            update = update.update if isinstance(update, Command) else update
            if isinstance(update, dict):
                self._messages = add_messages(self._messages, update.get("messages", []))
                if update.get("structured_response") is not None:
                    results = (it for it in update.get("messages", ()) if type(it) is ToolMessage)
                    self._replies = [it.tool_call_id for it in results]

    def item(self, prompt: Any) -> HumanMessage | None:
        if isinstance(prompt, (str, list)):
            return HumanMessage(prompt)
        return prompt if isinstance(prompt, HumanMessage) else None

    def has(self, history: Sequence[Any], item: Any) -> bool:
        return item in history

    def additions(self) -> list[Any]:
        """Providers reject a history in which a tool call has no result."""
        known = {getattr(message, "id", None) for message in self.earlier}
        new = [it for it in self._messages if it.id not in known]
        new = new[sum(not getattr(it, "id", None) for it in self.earlier) :]
        answered = {it.tool_call_id for it in new if isinstance(it, ToolMessage)}
        calls = [call for it in new for call in getattr(it, "tool_calls", ())]
        return new + [
            ToolMessage(_NO_RESULT, tool_call_id=call["id"], name=call["name"], status="error")
            for call in calls
            if call["id"] not in answered
        ]

    def kind(self, item: Any) -> Kind:
        if isinstance(item, ToolMessage):
            return "placeholder" if item.content == _NO_RESULT else "result"
        return "response" if isinstance(item, AIMessage) else "prompt"

    def called_tools(self, response: Any) -> dict[str, str]:
        return {call["id"]: call["name"] for call in response.tool_calls}

    def without_reply(self, items: list[Any]) -> list[Any]:
        response, *results = items
        if not response.tool_calls:
            return [] if response is self._messages[-1] else items
        calls = [it for it in response.tool_calls if it["id"] not in self._replies]
        if calls == response.tool_calls:
            return items
        # The content and the provider's fields may repeat the reply.
        rest = AIMessage("", id=response.id, name=response.name, tool_calls=calls)
        kept = (it for it in results if getattr(it, "tool_call_id", None) not in self._replies)
        return [rest, *kept] if calls else []

    def withheld(self, result: Any) -> Any:
        return result.model_copy(update={"content": WITHHELD, "artifact": None})
