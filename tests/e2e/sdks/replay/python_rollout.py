"""The application of `rollouts.py`. `ROLLOUT_CHANGES` lists the changes that this build has."""

import json
import os
from pathlib import Path
from typing import Any

from pydantic import BaseModel

import standfast as sf

CHANGES = os.environ["ROLLOUT_CHANGES"].split()
app = sf.App()


class Order(BaseModel):
    id: int


class OrderWithNote(BaseModel):
    id: int
    note: str | None = None


def record(step: str, order: int) -> None:
    with Path("ledger").open("a") as ledger:
        ledger.write(json.dumps([step, order, bool(CHANGES)]) + "\n")


@app.step
async def check(order: int) -> None:
    record("check", order)


def define(change: str) -> None:
    is_changed = change in CHANGES
    model: Any = OrderWithNote if is_changed and change == "field" else Order

    async def write(prompt: str, order: Any) -> str:
        return prompt

    async def pay(order: Any) -> None:
        record("refund", order.id)

    write.__annotations__["order"] = pay.__annotations__["order"] = model
    draft = app.step(name=f"draft_{change}", editable=["prompt"])(write)
    name = "pay_back" if is_changed and change == "renamed" else f"refund_{change}"
    refund = app.step(name=name, effect="irreversible", approval=True)(pay)

    @app.task(name=change)
    async def support(order: int) -> None:
        await sf.wait_for_signal("p0")
        await draft("Be brief" if is_changed and change == "prompt" else "Be kind", model(id=order))
        await sf.wait_for_signal("p1")
        if is_changed and (change == "inserted" or (change == "patched" and await sf.patched("c"))):
            await check(order)
        await refund(model(id=order))
        await sf.wait_for_signal("p3")


def serve() -> None:
    for change in ("patched", "field", "prompt", "inserted", "renamed"):
        define(change)
    app.run()
