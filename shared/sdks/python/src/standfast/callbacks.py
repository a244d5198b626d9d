"""The objects that `callback` returns."""

from __future__ import annotations

import asyncio
from collections.abc import Coroutine
from typing import Any, Generic, TypeVar, cast

from ._functions.calls import CALLBACK_SIGNAL, Call
from ._functions.context import dispatch, execution_for
from ._functions.execution import Execution
from ._functions.values import external_decoder
from ._worker.state import Returned
from .errors import UsageError
from .types import Json

T = TypeVar("T", covariant=True)


class _Callback:
    def __init__(self, id: str, recorded: Json, fields: Json, result_type: Any) -> None:
        #: The URL's path, for an application that has its own route to the server.
        self.path: str = recorded["path"]
        self._id, self._url, self._key = id, recorded.get("url"), recorded["signal"]["key"]
        self._fields, self._result_type = fields, result_type
        self._wait: asyncio.Task[Returned] | None = None

    def __repr__(self) -> str:
        return f"<Callback {self._id}>"  # The URL is a credential.

    @property
    def url(self) -> str:
        """The URL that an outside system completes with a POST. It needs no token."""
        if not self._url:
            raise UsageError(
                "a callback URL needs a server that was started with `--public-url`; "
                f"set it, and rewind the task to {self._id}, or a child task's parent"
            )
        return str(self._url)

    def _result(self) -> Any:
        execution, id = execution_for("result"), f"{self._id}.wait"

        async def result() -> Any:
            execution.unawaited.pop(id, None)
            # The wait can be made only once, so it outlives a caller that is cancelled.
            self._wait = self._wait or asyncio.create_task(self._receive(execution, id))
            return (await asyncio.shield(self._wait)).unwrap()

        work = execution.unawaited[id] = result()
        return dispatch(execution, work)

    async def _receive(self, execution: Execution, id: str) -> Returned:
        fields = {"name": CALLBACK_SIGNAL, **self._fields}
        step = {"uses": "signal", "with": fields, "args": {"key": self._key}}
        call = Call("callback", "callback:wait", None, step, external_decoder(self._result_type))
        call.lasts(fields.get("expires")).id = id
        try:
            return Returned(await execution.perform(call))
        except Exception as error:
            return Returned(error=error)


class Callback(_Callback, Generic[T]):
    """A URL that an outside system completes, in a synchronous task."""

    def result(self) -> T:
        """Waits for the body of the first POST, or raises `Expired`. It can be called again."""
        return cast(T, self._result())


class AsyncCallback(_Callback, Generic[T]):
    """A URL that an outside system completes, in an async task."""

    def result(self) -> Coroutine[Any, Any, T]:
        """Waits for the body of the first POST, or raises `Expired`. It can be called again."""
        return cast(Coroutine[Any, Any, T], self._result())
