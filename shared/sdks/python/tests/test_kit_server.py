"""The process that the test kit runs its tasks on."""

from __future__ import annotations

import asyncio
import os
import signal
import socket
import subprocess
import sys
import tempfile
import time
import unittest
from concurrent.futures import ThreadPoolExecutor
from datetime import timedelta
from pathlib import Path
from unittest import mock

import standfast as sf
from harness import PATIENCE_SECONDS, until
from standfast.testing import After, run_task, run_task_async
from standfast.testing._pipe import shared

app = sf.App()


@app.step
async def double(n: int) -> int:
    return n * 2


@app.task
async def nap(days: int) -> int:
    await sf.sleep(timedelta(days=days))
    return await double(days)


PROGRAM = """
import os, sys, standfast as sf
from standfast.testing import run_task
from standfast.testing._pipe import shared
app = sf.App()
@app.step
def wait():
    os.write(1, b"%d\\n" % shared.get().process.pid)
    os.read(0, 1)
waiting = app.task(name="waiting")(lambda: wait())
plain = app.task(name="plain")(lambda n: n)
"""


def is_running(pid: int) -> bool:
    try:
        return ") Z " not in Path(f"/proc/{pid}/stat").read_text()
    except OSError:
        return False


class KitServer(unittest.TestCase):
    def start(self, code: str) -> subprocess.Popen[bytes]:
        pipe = subprocess.PIPE
        command = [sys.executable, "-W", "error", "-c", PROGRAM + code]
        process = subprocess.Popen(command, stdin=pipe, stdout=pipe, stderr=pipe)
        self.addCleanup(process.__exit__, None, None, None)
        self.addCleanup(process.kill)
        return process

    def server_of(self, process: subprocess.Popen[bytes]) -> int:
        assert process.stdout
        return int(process.stdout.readline())

    def assert_exits(self, server: int) -> None:
        until("the server's exit", lambda: not is_running(server))

    def test_it_ends_with_a_test_process_that_is_killed_or_interrupted(self) -> None:
        for number in (signal.SIGKILL, signal.SIGINT):
            with self.subTest(number.name):
                server = self.server_of(process := self.start("run_task(waiting)"))
                process.send_signal(number)
                self.assert_exits(server)

    def test_parallel_and_forked_processes_have_their_own(self) -> None:
        process = self.start(
            """
import warnings
warnings.simplefilter("ignore", DeprecationWarning)
run_task(plain, {"n": 0})
print(shared.get().process.pid, flush=True)
for _ in range(2):
    if not os.fork():
        assert [run_task(plain, {"n": n}).output for n in range(3)] == [0, 1, 2]
        run_task(waiting)
        sys.exit()
assert [run_task(plain, {"n": n}).output for n in range(3)] == [0, 1, 2]
"""
        )
        assert process.stdin and process.stderr
        first, *others = (self.server_of(process) for _ in range(3))
        self.assertEqual(process.wait(PATIENCE_SECONDS), 0)
        self.assertFalse(is_running(first), "the children keep it alive")
        self.assertTrue(all(map(is_running, others)))
        process.stdin.close()
        self.assertEqual(process.stderr.read(), b"")
        for server in others:
            self.assert_exits(server)

    def test_concurrent_runs_have_their_own_clocks(self) -> None:
        async def together() -> list[tuple[int, int]]:
            runs = await asyncio.gather(*(run_task_async(nap, {"days": n}) for n in (1, 400)))
            return [(run.output, run.elapsed.days) for run in runs]

        with ThreadPoolExecutor() as threads:
            found = list(threads.map(asyncio.run, [together(), together()]))
        self.assertEqual(found, [[(2, 1), (800, 400)]] * 2)

    def test_it_needs_neither_the_network_nor_a_running_clock(self) -> None:
        shared.close()
        with (
            mock.patch.object(socket.socket, "connect", side_effect=OSError),
            mock.patch.object(socket.socket, "bind", side_effect=OSError),
            mock.patch.object(time, "monotonic", return_value=1e9),
            mock.patch.object(time, "time", return_value=1e9),
        ):
            run = run_task(nap, {"days": 1}, fakes={double: [OSError(), After("1m", 2)]})
        self.assertEqual((run.output, run.elapsed), (2, timedelta(days=1, seconds=61)))

    def test_a_dead_server_is_reported_and_replaced(self) -> None:
        def kill(n: int) -> None:
            shared.get().process.kill()

        with self.assertRaisesRegex(sf.Unreachable, "test-server` exited with status -9"):
            run_task(nap, {"days": 1}, fakes={double: kill})
        self.assertEqual(run_task(nap, {"days": 1}).output, 2)

    def test_a_missing_outdated_or_broken_binary_is_explained(self) -> None:
        newer = """echo '{"status": 204, "headers": {"standfast-protocol": "9"}, "length": 0}'"""
        self.addCleanup(shared.close)
        for script, message in [
            (None, "was not found.*wheel.*STANDFAST_BINARY"),
            ("exit 64", "another release.*wheel"),
            (f"{newer}; cat >/dev/null", "another release.*wheel"),
            ("echo no memory >&2; exit 1", "status 1:\nno memory"),
        ]:
            with self.subTest(script), tempfile.TemporaryDirectory() as folder:
                binary = Path(folder, "standfast")
                if script:
                    binary.write_text(f"#!/bin/sh\n{script}\n")
                    binary.chmod(0o700)
                shared.close()
                with mock.patch.dict(os.environ, STANDFAST_BINARY=str(binary)):
                    with self.assertRaisesRegex(sf.StandfastError, message):
                        run_task(nap, {"days": 1}, fakes={"closure": 1})
