"""Runs workers of the support agent, and kills each with SIGKILL at a chosen boundary.

Each input line has a boundary number (0 for none) and queues. Workers are forked, which saves an
import each. The output has a line with each worker's PID, and another with its exit code.
"""

from __future__ import annotations

import importlib
import itertools
import os
import signal
import sys
from typing import Any
from unittest import mock

from standfast._running import RunningAttempt
from standfast._worker.invocation import Invocation


def work(app: Any, fatal: int, queues: list[str]) -> None:
    """There is a boundary before and after each sync, completion, intent and receipt."""
    counter = itertools.count(1)
    send, post, call = RunningAttempt._request, RunningAttempt._post, Invocation._call

    def boundary(value: Any = None) -> Any:
        if next(counter) == fatal:
            os.kill(os.getpid(), signal.SIGKILL)
        return value

    def request(self: RunningAttempt, kind: str, body: Any, timeout: float, reply: Any) -> None:
        if kind == "heartbeat":
            return send(self, kind, body, timeout, reply)
        send(self, kind, boundary(body), timeout, lambda response: reply(boundary(response)))

    async def record_effect(self: RunningAttempt, kind: str, body: Any, effect: Any = None) -> Any:
        if kind in ("reserve", "headroom"):
            return await post(self, kind, body)
        return boundary(await post(self, kind, boundary(body), effect))

    def log_run(self: Invocation) -> Any:
        with open(os.environ["STEP_LEDGER"], "a") as ledger:
            ledger.write("{task}/{step}\n".format(**self._state.claim))
        return call(self)

    with mock.patch.multiple(RunningAttempt, _request=request, _post=record_effect):
        with mock.patch.object(Invocation, "_call", log_run):
            app.run(queues=queues)


if __name__ == "__main__":
    sys.path.insert(0, sys.argv[1])
    agent = importlib.import_module("agent")
    for line in sys.stdin:
        number, *names = line.split()
        if (pid := os.fork()) == 0:
            work(agent.app, int(number), names)
            os._exit(0)
        print(pid, flush=True)
        print(os.waitstatus_to_exitcode(os.waitpid(pid, 0)[1]), flush=True)
