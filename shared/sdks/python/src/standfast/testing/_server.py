"""A throwaway server for tests that need the real thing."""

from __future__ import annotations

import contextlib
import json
import os
import shutil
import subprocess
import sysconfig
import tempfile
import threading
import time
from collections.abc import Callable, Iterator, Mapping
from pathlib import Path
from typing import TYPE_CHECKING, Any, Literal

from typing_extensions import Unpack

from ..client import Client
from ..errors import ConfigurationError, Unreachable

if TYPE_CHECKING:
    from ..app import App, WorkerOptions
    from ..worker import Worker

START_SECONDS = 60.0
"""How long the server or a worker may take to start or stop, on a busy CI machine."""

INSTALL_ADVICE = (
    "install the `standfast_server` wheel that `services/release/build` makes beside this SDK's, "
    "or set STANDFAST_BINARY to the path of the `standfast` command"
)


class LocalServer:
    """`standfast dev` on a free loopback port, with its data in a temporary directory.

    `binary` defaults to `STANDFAST_BINARY`, then the command that the server's wheel installs,
    then the one on the `PATH`. The server sees no `STANDFAST_` variables other than those in `env`.
    """

    url: str
    token: str

    def __init__(
        self, *, binary: str | os.PathLike[str] | None = None, env: Mapping[str, str] | None = None
    ) -> None:
        self._binary = find_binary(binary)
        self._env = {k: v for k, v in os.environ.items() if not k.startswith("STANDFAST_")}
        self._env |= env or {}
        self._folder = tempfile.TemporaryDirectory(prefix="standfast-")
        self._process: subprocess.Popen[bytes] | None = None
        #: The data directory, for `standfast --data`.
        self.data = Path(self._folder.name, ".standfast")
        #: A client with the admin's token. It follows the server across restarts.
        self.client = Client.local(self.data)

    def start(self, listen: str = "127.0.0.1:0") -> None:
        """Starts the server, or restarts it with its data after `kill`."""
        log = Path(self._folder.name, "log")
        with log.open("a") as output:
            process = self._process = subprocess.Popen(
                [self._binary, "dev", "--listen", listen, "--data", self.data],
                cwd=self._folder.name,
                env=self._env,
                stdin=subprocess.DEVNULL,
                stdout=output,
                stderr=output,
            )

        def has_started() -> bool:
            if process.poll() is not None:
                raise Unreachable(f"the server exited:\n{log.read_text()[-2000:]}")
            with contextlib.suppress(OSError, ValueError):
                endpoint = json.loads((self.data / "endpoint").read_bytes())
                self.url, self.token = endpoint["url"], endpoint["token"]
                return bool(endpoint["pid"] == process.pid)
            return False

        _wait_for("the server", has_started)

    def kill(self) -> None:
        if self._process:
            self._process.kill()
            self._process.wait()

    def close(self) -> None:
        """Stops the server and deletes its data."""
        self.client.close()
        self.kill()
        self._folder.cleanup()

    @contextlib.contextmanager
    def serve(self, app: App, **options: Unpack[WorkerOptions]) -> Iterator[Worker]:
        """Points an app at this server and runs a worker for it, until the block ends."""
        with contextlib.ExitStack() as stack:
            stack.enter_context(self._connect(app))
            options.setdefault("grace", 0)
            worker = app.worker(**options)
            known, failures = self._workers(), []

            def work() -> None:
                try:
                    worker.run()
                except Exception as error:
                    failures.append(error)

            def is_online() -> bool:
                if failures:
                    raise failures[0]
                return bool(self._workers() - known)

            thread = threading.Thread(target=work, name="standfast-test-worker", daemon=True)
            thread.start()
            stack.callback(thread.join, START_SECONDS)
            stack.callback(worker.stop)
            _wait_for("the worker", is_online)
            yield worker

    @contextlib.contextmanager
    def _connect(self, app: App) -> Iterator[None]:
        before = app._url, app._token, app.client
        app._url, app._token, app.client = self.url, self.token, self.client
        try:
            yield
        finally:
            app._url, app._token, app.client = before

    def _workers(self) -> set[str]:
        return {it["worker"] for it in self.client.workers() if it["worker"].startswith("py-")}


@contextlib.contextmanager
def local_server(
    *apps: App, binary: str | os.PathLike[str] | None = None, env: Mapping[str, str] | None = None
) -> Iterator[LocalServer]:
    """Runs a `LocalServer` and a worker for each app. In the block, their tasks start there."""
    with contextlib.ExitStack() as stack:
        server = stack.enter_context(contextlib.closing(LocalServer(binary=binary, env=env)))
        server.start()
        for app in apps:
            stack.enter_context(server.serve(app))
        yield server


def server_fixture(
    *apps: App,
    scope: Literal["session", "module", "class", "function"] = "session",
    binary: str | os.PathLike[str] | None = None,
    env: Mapping[str, str] | None = None,
) -> Any:
    """Returns `local_server` as a pytest fixture: `server = server_fixture(app)`."""
    import pytest

    def fixture() -> Iterator[LocalServer]:
        with local_server(*apps, binary=binary, env=env) as server:
            yield server

    return pytest.fixture(scope=scope)(fixture)


def find_binary(given: str | os.PathLike[str] | None) -> str:
    name = os.fspath(given or os.environ.get("STANDFAST_BINARY") or "standfast")
    # The environment's scripts are not on the PATH unless it is activated, as in an IDE.
    path = os.pathsep.join([sysconfig.get_path("scripts"), os.environ.get("PATH", os.defpath)])
    if found := shutil.which(name, path=path):
        return os.path.abspath(found)
    raise ConfigurationError(
        f"the server `{name}` was not found, and tests run on it; {INSTALL_ADVICE}"
    )


def _wait_for(what: str, is_ready: Callable[[], bool]) -> None:
    deadline = time.monotonic() + START_SECONDS
    while not is_ready():
        if time.monotonic() > deadline:
            raise Unreachable(f"{what} did not start within {START_SECONDS:g} seconds")
        time.sleep(0.01)
