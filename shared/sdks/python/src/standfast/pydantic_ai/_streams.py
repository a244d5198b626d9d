"""Records the events of a model's stream, so that the task's code receives the same ones.

The response already has the text, so a run of deltas is stored as their lengths.
"""

from __future__ import annotations

import copy
from collections.abc import Iterator
from contextvars import ContextVar
from dataclasses import replace
from typing import Any

from pydantic_ai import ModelResponse, PartDeltaEvent, PartEndEvent, PartStartEvent
from pydantic_ai.durable_exec import JSON_CODEC
from pydantic_ai.messages import ModelResponseStreamEvent

from .._functions.identity import canonical, digest
from ..types import Json

STREAM_FIELD = "stream"

_TEXT_FIELDS = {"text": "content", "thinking": "content", "tool_call": "args"}


class Recording:
    def __init__(self) -> None:
        self._events: list[Any] = []
        #: The parts that the events add up to, by index.
        self._parts: dict[int, Any] = {}

    def add(self, event: Any) -> None:
        if isinstance(event, PartStartEvent):
            event = copy.deepcopy(event)
            self._parts[event.index] = event.part
        elif isinstance(event, PartDeltaEvent):
            delta: Any = event.delta
            part = self._parts[event.index] = delta.apply(self._parts[event.index])
            if callable(getattr(delta, "provider_details", None)):
                # Storing the accumulated details with each delta would take quadratic space.
                event = replace(event, delta=replace(delta, provider_details=None))
                self._parts[event.index] = replace(part, provider_details=None)
        self._events.append(event)

    def stored(self, response: ModelResponse) -> list[Json] | None:
        """Returns `None` if the events are not those of this response."""
        if list(self._parts) != list(range(len(response.parts))):
            return None
        items: list[Json] = []
        offsets: dict[int, int] = {}
        previous = None
        for event in self._reconciled(response):
            if isinstance(event, PartStartEvent):
                offsets[event.index] = len(_text_of(event.part))
            template, size = _without_text(event, response, offsets)
            if not size or template != previous:
                items.append({"event": JSON_CODEC.dump(ModelResponseStreamEvent, template)})
            if size:
                items[-1].setdefault("sizes", []).append(size)
            if isinstance(event, PartEndEvent) and event.part == response.parts[event.index]:
                del items[-1]["event"]["part"]
            previous = template if size else None
        return items

    def _reconciled(self, response: ModelResponse) -> Iterator[Any]:
        """The run rebuilds the response from the events, so they must add up to it exactly."""
        whole = set()
        for index, part in enumerate(response.parts):
            if replace(self._parts[index], provider_details=part.provider_details) != part:
                whole.add(index)
        for event in self._events:
            if isinstance(event, PartStartEvent):
                final = response.parts[event.index]
                if event.index in whole:
                    event = replace(event, part=final)
                elif self._parts[event.index] != final:
                    details = final.provider_details
                    event = replace(event, part=replace(event.part, provider_details=details))
            if not (isinstance(event, PartDeltaEvent) and event.index in whole):
                yield event


recording: ContextVar[Recording | None] = ContextVar("standfast.stream", default=None)


def _without_text(event: Any, response: ModelResponse, offsets: dict[int, int]) -> tuple[Any, int]:
    """Removes a delta's text if it continues that of its final part, and returns its length."""
    if not isinstance(event, PartDeltaEvent):
        return event, 0
    delta: Any = event.delta
    name = f"{_TEXT_FIELDS.get(delta.part_delta_kind)}_delta"
    text, final = getattr(delta, name, None), _text_of(response.parts[event.index])
    if not (isinstance(text, str) and final.startswith(text, offsets[event.index])):
        return event, 0
    offsets[event.index] += len(text)
    return replace(event, delta=replace(delta, **{name: ""})), len(text)


def _text_of(part: Any) -> str:
    fields = part if isinstance(part, dict) else vars(part)
    text = fields.get("content", fields.get("args"))
    return text if isinstance(text, str) else ""


def with_events(output: Json) -> Json:
    """Converts a step's output to Pydantic AI's form of a response with its events."""
    rest = {name: value for name, value in output.items() if name != STREAM_FIELD}
    response = rest.get("response", rest)
    stream = output.get(STREAM_FIELD)
    if not stream or stream["of"] != _parts_digest(response):  # An operator has corrected it.
        return rest
    return {"response": response, "events": list(_events(stream["events"], response["parts"]))}


def with_stream(output: Json, recorded: Recording, response: ModelResponse) -> Json:
    if not (events := recorded.stored(response)):
        return output
    stream = {"of": _parts_digest(output.get("response", output)), "events": events}
    return {**output, STREAM_FIELD: stream}


def _parts_digest(response: Json) -> str:
    return digest(canonical("", response["parts"]))


def _events(items: list[Json], parts: list[Json]) -> Iterator[Json]:
    offsets: dict[int, int] = {}
    for item in items:
        event = item["event"]
        index = event.get("index")
        if event["event_kind"] == "part_start":
            offsets[index] = len(_text_of(event["part"]))
        if "sizes" not in item:
            yield {"part": parts[index], **event} if event["event_kind"] == "part_end" else event
        for size in item.get("sizes", ()):
            name = f"{_TEXT_FIELDS[event['delta']['part_delta_kind']]}_delta"
            text = _text_of(parts[index])[offsets[index] : offsets[index] + size]
            offsets[index] += size
            yield {**event, "delta": {**event["delta"], name: text}}
