"""A worker process whose handlers start child processes. Its argument is the data folder."""

import multiprocessing
import os
import signal
import sys

from standfast import Attempt, Client, Worker

worker, client = Worker.local(sys.argv[1]), Client.local(sys.argv[1])


def kind_of(task: str) -> str:
    return client.get(task)["kind"]


@worker.handler
def terminate() -> int | None:
    child = multiprocessing.get_context("fork").Process(target=signal.pause)
    child.start()
    child.terminate()
    child.join()
    return child.exitcode


@worker.handler
def pool(method: str, attempt: Attempt) -> list[str]:
    kind_of(attempt.task)  # A forked child inherits the connected client.
    with multiprocessing.get_context(method).Pool(1) as processes:
        return processes.map(kind_of, [attempt.task])


@worker.handler
async def fork() -> int:
    if (child := os.fork()) == 0:
        sys.exit(3)
    return os.waitstatus_to_exitcode(os.waitpid(child, 0)[1])


if __name__ == "__main__":
    worker.run()
