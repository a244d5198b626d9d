"""The Python worker of the chaos run. It records each attempt in the file STANDFAST_LEDGER."""

import os
import time
import urllib.error
import urllib.request
from typing import Any

from standfast import Attempt, NotSent, Worker

TIMEOUT_SECONDS = 30

worker = Worker(queues=["outside"], concurrency=4, grace=5)


def record(attempt: Attempt) -> None:
    with open(os.environ["STANDFAST_LEDGER"], "a", encoding="utf-8") as ledger:
        ledger.write(f"{attempt.task}/{attempt.step} {attempt.round} {attempt.number}\n")


@worker.handler
def noted(input: dict[str, Any], attempt: Attempt) -> dict[str, str]:
    record(attempt)
    for n in range(input.get("tenths", 1)):
        attempt.progress(f"tenth {n}")
        time.sleep(0.1)
    return {"said": input["say"]}


@worker.handler
def order(input: dict[str, Any], attempt: Attempt) -> dict[str, int]:
    record(attempt)
    url = input["url"]

    def send(key: str) -> dict[str, int]:
        request = urllib.request.Request(url, b"{}", {"Idempotency-Key": key})
        try:
            with urllib.request.urlopen(request, timeout=TIMEOUT_SECONDS) as response:
                return {"status": response.status}
        except urllib.error.HTTPError as error:
            if error.code in (409, 429):
                raise NotSent(f"the shop returned {error.code}", refused=True) from error
            raise
        except urllib.error.URLError as error:
            if isinstance(error.reason, ConnectionRefusedError):
                raise NotSent("the shop is unavailable") from error
            raise

    def check(_key: str) -> dict[str, int] | None:
        try:
            with urllib.request.urlopen(url, timeout=TIMEOUT_SECONDS) as response:
                return {"status": response.status}
        except urllib.error.HTTPError as error:
            if error.code == 404:
                return None
            raise

    return attempt.effect(input["name"], input["class"], {"url": url}, send, check=check)


worker.run()
