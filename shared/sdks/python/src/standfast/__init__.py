"""Run Python functions as durable Standfast tasks."""

from .attempt import AsyncAttempt, Attempt
from .client import AsyncClient, Client
from .errors import (
    ApiError,
    AttemptEnded,
    BatchError,
    CodecError,
    ConfigurationError,
    LimitReached,
    NotSent,
    Permanent,
    RateLimited,
    ResultTimeout,
    StandfastError,
    TaskBlocked,
    TaskCancelled,
    TaskError,
    TaskFailed,
    Unreachable,
)
from .handles import AsyncTaskHandle, TaskHandle
from .worker import Worker

__all__ = [
    "ApiError",
    "AsyncAttempt",
    "AsyncClient",
    "AsyncTaskHandle",
    "Attempt",
    "AttemptEnded",
    "BatchError",
    "Client",
    "CodecError",
    "ConfigurationError",
    "LimitReached",
    "NotSent",
    "Permanent",
    "RateLimited",
    "ResultTimeout",
    "StandfastError",
    "TaskBlocked",
    "TaskCancelled",
    "TaskError",
    "TaskFailed",
    "TaskHandle",
    "Unreachable",
    "Worker",
]
