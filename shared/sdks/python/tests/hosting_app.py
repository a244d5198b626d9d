"""An application that runs a worker beside its own work. It is a program, not a test.

Usage: hosting_app.py (host | alone)
"""

from __future__ import annotations

import asyncio
import signal
import sys

import standfast as sf

app = sf.App(queue=sys.argv[1])


@app.step
async def outlast_signal() -> str:
    """Finishes only if the worker drains."""
    signal.raise_signal(signal.SIGTERM)
    while not worker._is_stopped:
        await asyncio.sleep(0.01)
    return "drained"


async def host() -> None:
    serving = asyncio.create_task(worker.serve())
    await asyncio.sleep(0)
    print(signal.getsignal(signal.SIGTERM) is signal.SIG_DFL)
    leaving = asyncio.Event()
    asyncio.get_running_loop().add_signal_handler(signal.SIGTERM, leaving.set)
    await leaving.wait()
    while serving.cancel():  # As a cancel scope does.
        await asyncio.sleep(0.01)
    print(serving.cancelled(), worker._is_running)


async def alone() -> None:
    other = asyncio.create_task(asyncio.Event().wait())
    await worker.serve()
    print(other.cancel())


worker = app.worker()
match sys.argv[1]:
    case "host":
        asyncio.run(host())
    case "alone":
        asyncio.run(alone())
