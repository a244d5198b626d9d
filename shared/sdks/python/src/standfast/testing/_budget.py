"""Lets the engine decide on the `limits`, `data` and repeated effects of `run_handler`."""

from __future__ import annotations

import time
from typing import Any

from ..errors import ApiError, LimitReached, Permanent
from ..types import Json
from ._pipe import Namespace

NAME = "handler"


class LeasedClaim:
    """An attempt under a lease. It runs no handler, and only sends requests."""

    def __init__(self, terms: Json) -> None:
        self.namespace = Namespace(time.time_ns() // 1_000_000)
        plan = {"function": NAME, "wait_for_handlers": True, "lease": terms}
        self.namespace.post("/v1/tasks", plan=plan)
        claim = self.namespace.post("/v1/claims", worker=NAME, queue="default", handlers=[NAME])
        self._path = f"/v1/claims/{claim['task']}/{claim['step']}"
        self._holder = {"worker": NAME, "attempt": claim["attempt"], "epoch": claim["epoch"]}

    def ask(self, route: str, **body: Any) -> Any:
        try:
            return self.namespace.post(f"{self._path}/{route}", **self._holder, **body)
        except ApiError as error:
            if error.type == "limit_reached":
                raise LimitReached(error.detail) from None
            raise


async def check_repeat(name: str, intent: Json, earlier_request: Any) -> None:
    """Raises unless the engine would answer an intent with the receipt of an earlier request."""
    claim, route = LeasedClaim({}), f"effects/{name}"
    try:
        claim.ask(route, **intent | {"request": earlier_request})
        claim.ask(f"{route}/receipt", receipt=None)
        if claim.ask(route, **intent)["do"] != "kept":
            raise Permanent(claim.namespace.state()["holds"][0]["message"])
    except ApiError as error:
        raise Permanent(f"effect {name} was rejected: {error.detail}") from None
    finally:
        await claim.namespace.close()
