"""Stands in for an order database and a payment provider."""

import json
import os
from pathlib import Path

ORDERS = {"17": {"item": "teapot", "cents": 1999}, "18": {"item": "kettle", "cents": 4500}}
LEDGER = Path(os.environ.get("REFUND_LEDGER", "refunds.jsonl"))


def refund(order: str, cents: int, idempotency_key: str) -> dict:
    """Like a real provider, this returns the first receipt if a key is repeated."""
    with LEDGER.open("a+") as ledger:
        ledger.seek(0)
        for receipt in map(json.loads, ledger):
            if receipt["key"] == idempotency_key:
                return receipt
        receipt = {"order": order, "cents": cents, "key": idempotency_key}
        print(json.dumps(receipt), file=ledger)
        return receipt
