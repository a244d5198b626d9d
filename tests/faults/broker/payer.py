"""A worker that pays once per step and decides the next step at run time."""

import os
from typing import Any

from standfast import Attempt, Worker

worker = Worker(concurrency=4)


@worker.handler
def python(input: dict[str, Any], attempt: Attempt) -> None:
    def pay(_key: str) -> str:
        with open(os.environ["LEDGER"], "a", encoding="utf-8") as ledger:
            ledger.write(f"{attempt.task}/{attempt.step}\n")
        return "paid"

    attempt.effect("pay", "irreversible", input, pay)
    if input["next"]:
        uses, *rest = input["next"]
        attempt.add_step({"id": f"s{len(rest)}", "uses": uses, "args": {"next": rest}})


worker.run()
