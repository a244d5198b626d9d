"""The events of a task's stream."""

from typing import Any, Literal

from typing_extensions import NotRequired, TypedDict

from ._responses import TaskState


class _StreamEvent(TypedDict):
    #: Pass it as `after` to resume the stream.
    id: int
    #: After `continue_as_new`, the task that `id` and `step` belong to.
    task: NotRequired[str]


class ChunkEvent(_StreamEvent):
    """A value that a step emitted."""

    type: Literal["chunk"]
    step: str
    attempt: int
    data: Any


class RetryEvent(_StreamEvent):
    """A step runs again. Discard its earlier chunks."""

    type: Literal["retry"]
    step: str
    attempt: int


class GapEvent(_StreamEvent):
    """Some chunks were dropped."""

    type: Literal["gap"]


class EndEvent(_StreamEvent):
    """The task has ended."""

    type: Literal["end"]
    state: TaskState


StreamEvent = ChunkEvent | RetryEvent | GapEvent | EndEvent
