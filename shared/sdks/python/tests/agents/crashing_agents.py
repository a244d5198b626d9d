"""A worker with an agent of each framework, whose tool hangs if it is told to."""

import asyncio
import sys
from collections.abc import Callable
from pathlib import Path
from typing import Any

from frameworks import FRAMEWORKS, RunAgent, Spec, Tool
from standfast import App, Task


def define(app: App, url: str, ledger: Path, *, hangs: bool) -> dict[str, Task[[str], Any]]:
    async def work(label: str) -> str:
        with ledger.open("a") as file:
            print(label, file=file)
        if hangs and label.endswith("hang"):
            await asyncio.Event().wait()
        return label

    def task(run: RunAgent) -> Callable[[str], Any]:
        return lambda prompt: run(prompt)

    return {
        name: app.task(name=name)(task(build(Spec(url, [Tool(work)]))))
        for name, build in FRAMEWORKS.items()
    }


if __name__ == "__main__":
    queue, url, ledger = sys.argv[1:]
    app = App(queue=queue)
    define(app, url, Path(ledger), hangs=True)
    app.run()
