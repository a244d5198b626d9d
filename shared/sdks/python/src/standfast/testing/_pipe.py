"""The process `standfast test-server`, and one run's namespace in it."""

from __future__ import annotations

import atexit
import contextlib
import io
import itertools
import json
import os
import tempfile
import threading
from subprocess import PIPE, Popen
from typing import Any, cast
from urllib.parse import urlencode

from .._codec import dumps
from .._transport import protocol
from .._transport.retries import Retries
from .._transport.session import Call, Session
from ..errors import ApiError, StandfastError, Unreachable
from ..types import Json
from ._server import INSTALL_ADVICE, find_binary

CLAIM_MS = 24 * 3600 * 1000
"""Long, so that a fake that takes hours needs few heartbeats."""

USAGE_ERROR = 64
"""The exit status of a command that does not know its arguments."""

_names = itertools.count(1)


class Pipe:
    """The server exits when its input closes, so it cannot outlive this process."""

    def __init__(self) -> None:
        self._binary, self.lock, self._has_responded = find_binary(None), threading.Lock(), False
        self._errors, self._last_errors = tempfile.TemporaryFile(buffering=0), ""
        self.process = Popen(
            [self._binary, "test-server"],
            bufsize=0,
            stdin=PIPE,
            stdout=PIPE,
            stderr=self._errors,
            env={k: v for k, v in os.environ.items() if not k.startswith("STANDFAST_")},
            start_new_session=True,  # Ctrl-C in a debugger is not meant for it.
        )
        self._input = cast(io.FileIO, self.process.stdin)
        self._output = io.BufferedReader(cast(io.FileIO, self.process.stdout))

    def exchange(self, head: Json, body: bytes) -> tuple[int, bytes]:
        """Returns the status and body of the response."""
        unsent = memoryview(b"%b\n%b" % (dumps(head | {"length": len(body)}), body))
        with self.lock:
            try:
                while unsent:
                    unsent = unsent[self._input.write(unsent) :]
                response = json.loads(self._output.readline())
                content = self._output.read(response["length"])
                if len(content) < response["length"]:
                    raise EOFError
            except (OSError, EOFError, ValueError):
                raise self._failure() from None
        self._has_responded = True
        if response["headers"].get(protocol.HEADER.lower()) != protocol.VERSION:
            raise self._mismatch()
        return response["status"], content

    def _failure(self) -> StandfastError:
        if (status := self.close()) == USAGE_ERROR and not self._has_responded:
            return self._mismatch()
        command = f"`{self._binary} test-server`"
        return Unreachable(f"{command} exited with status {status}:\n{self._last_errors}")

    def _mismatch(self) -> StandfastError:
        return protocol.ProtocolMismatch(
            f"{self._binary} is from another release than this SDK; {INSTALL_ADVICE}"
        )

    def close(self) -> int:
        """Returns the exit status. Idempotent."""
        if not self._input.closed:
            self._input.close()
            self.process.wait()
            self._errors.seek(0)
            self._last_errors = self._errors.read().decode(errors="replace")[-2000:]
            self.close_files()
        return self.process.returncode

    def close_files(self) -> None:
        for file in (self._input, self._output.raw, self._errors):
            file.close()


class Shared:
    """The server of this process. It starts on first use, and again after it has exited."""

    def __init__(self) -> None:
        self._pipe: Pipe | None = None
        self._lock = threading.Lock()

    def get(self) -> Pipe:
        with self._lock:
            if not self._pipe or self._pipe.process.poll() is not None:
                self.close()
                self._pipe = Pipe()
            return self._pipe

    def close(self) -> None:
        pipe, self._pipe = self._pipe, None
        if pipe:
            with pipe.lock:
                pipe.close()

    def after_fork(self) -> None:
        """The server belongs to the parent, whose threads may have held the locks."""
        pipe, self._pipe, self._lock = self._pipe, None, threading.Lock()
        if pipe:
            pipe.process.returncode = 0
            pipe.close_files()


shared = Shared()
atexit.register(shared.close)
if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=shared.after_fork)


class Namespace(Session):
    """An installation with its own clock. Its requests block, as the server never waits."""

    def __init__(self, now_ms: int) -> None:
        self._pipe, self._name, self.now_ms = shared.get(), str(next(_names)), now_ms
        #: Counts the requests that may have changed a task.
        self.changes = 0
        #: An error that ends the run, such as one that a worker would retry for ever.
        self.failure: Exception | None = None
        self._reads: Json = {}
        self.call(Call("PUT", "/test", dumps({"now_ms": now_ms, "claim_ms": CLAIM_MS})))

    def call(self, call: Call) -> Any:
        if call.method != "GET" and not call.path.endswith("/heartbeat"):
            self.changes += 1
            self._reads.clear()
        query = f"?{urlencode(call.params, doseq=True)}" if call.params else ""
        headers = {**(call.headers or {}), protocol.HEADER: protocol.VERSION}
        if body := call.upload.read_bytes() if call.upload else call.content:
            headers["content-type"] = call.media_type
        head = {"namespace": self._name, "method": call.method, "path": call.path + query}
        status, content = self._pipe.exchange(head | {"headers": headers}, body or b"")
        if status >= 300:
            raise ApiError.of(status, json.loads(content))
        if call.save_to:
            return call.save_to.write_bytes(content)
        return content if call.raw else json.loads(content or "null")

    def get(self, path: str) -> Any:
        if path not in self._reads:
            self._reads[path] = self.call(Call("GET", path))
        return self._reads[path]

    def post(self, path: str, **body: Any) -> Any:
        return self.call(Call("POST", path, dumps(body)))

    def state(self) -> Json:
        return cast(Json, self.get("/test/state"))

    def set_clock(self, now_ms: int) -> None:
        self.now_ms = now_ms
        self._reads["/test/state"] = self.post("/test/clock", now_ms=now_ms)

    async def request(self, call: Call) -> Any:
        try:
            return self.call(call)
        except StandfastError as error:
            if not isinstance(error, ApiError) or error.status >= 500:
                self.failure = self.failure or error
            raise

    async def send(self, call: Call, retries: Retries | None = None) -> Any:
        return await self.request(call)

    async def close(self) -> None:
        with contextlib.suppress(Unreachable):
            self.call(Call("DELETE", "/test"))
