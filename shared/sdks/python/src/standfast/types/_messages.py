"""Stored messages, and conversations."""

from typing import Any, Literal

from typing_extensions import NotRequired, TypedDict

from ._responses import Json, TaskState


class Message(TypedDict):
    """A kept signal, or a message of a conversation."""

    number: int
    id: str
    key: str
    payload: Any
    sent_by: str
    sent_at: str
    status: Literal["waiting", "delivered", "steered", "expired", "discarded"]
    #: The task that has received it, and whether it has started that task.
    task: NotRequired[str]
    started: bool
    name: NotRequired[str]
    expires_at: NotRequired[str]
    #: Why a signal was not delivered, or why a turn was stopped.
    note: NotRequired[str]


class ConversationInfo(TypedDict):
    """A conversation, without its state."""

    name: str
    key: str
    owner: str
    status: Literal["idle", "busy", "closing", "closed"]
    #: The `number`, `task` and `state` of the latest turn.
    turn: NotRequired[Json]
    waiting: int
    first_message: int
    last_message: int
    closed_through: int
    limits: list[Json]
    active_at: str
    expires_at: NotRequired[str]


class ConversationEvent(TypedDict):
    """An event of a conversation's stream. After `rewind`, discard its turn and all later ones."""

    type: Literal["message", "chunk", "retry", "gap", "end", "rewind", "closed"]
    #: Pass it as `after` to resume the stream.
    id: str
    turn: int
    message: NotRequired[Message]
    step: NotRequired[str]
    attempt: NotRequired[int]
    data: NotRequired[Any]
    state: NotRequired[TaskState]
