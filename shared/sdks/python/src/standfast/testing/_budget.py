"""Lets the engine decide what the `limits` and `data` of `run_handler` allow."""

from __future__ import annotations

import time
from typing import Any

from ..errors import ApiError, LimitReached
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
