"""Adds steering messages to an agent in a conversation's turn, and saves a stopped run."""

from __future__ import annotations

from collections.abc import Sequence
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
    _messages: Any
    _has_reply = False

    @classmethod
    def begin(
        cls, agent: str, given: Any, to_prompt: ToPrompt | None, *, has_checkpointer: bool
    ) -> AgentTranscript | None:
        """A run that continues neither the state's history nor a thread gets none."""
        if not (turn := top_level_turn()):
            return None
        previous = turn.transcript
        transcript = cls(turn, agent, given if isinstance(given, list) else [given], to_prompt)
        if transcript._history is None and not has_checkpointer:
            turn.transcript = previous
            return None
        transcript.is_external, transcript.pending, transcript._messages = has_checkpointer, [], []
        return transcript

    async def steer(self) -> None:
        for message in await self.take():
            message.is_stored = self.is_external
            self.pending.append(message.item)

    def note_request(self, messages: list[Any]) -> None:
        self._messages, self._has_reply = list(messages), False

    def note_update(self, output: Any) -> None:
        for update in output if isinstance(output, list) else [output]:
            update = update.update if isinstance(update, Command) else update
            if isinstance(update, dict):
                self._messages = add_messages(self._messages, update.get("messages", []))
                self._has_reply |= update.get("structured_response") is not None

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

    def called_tools(self, response: Any) -> list[str]:
        return [call["name"] for call in response.tool_calls]

    def is_reply(self, response: Any) -> bool:
        if response.tool_calls:
            return self._has_reply and len(response.tool_calls) == 1
        return response is self._messages[-1]

    def withheld(self, result: Any) -> Any:
        return result.model_copy(update={"content": WITHHELD, "artifact": None})
