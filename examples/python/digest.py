#!/usr/bin/env python3
"""Reads `standfast inbox --json` and recomputes the digest of each question (RFC 8785, SHA-256)."""

import hashlib
import json
import sys
from decimal import Decimal


def number(value: float) -> str:
    """Writes a float as JavaScript does. Python chooses the same digits, but another notation."""
    if value == 0:
        return "0"
    digits = Decimal(repr(value)).normalize()
    return format(digits, "f" if 1e-6 <= abs(value) < 1e21 else "e")


def canonical(value: object) -> str:
    """Writes JSON in its one canonical form: sorted keys, no spaces, 1.0 as 1."""
    if isinstance(value, dict):
        keys = sorted(value, key=lambda key: key.encode("utf-16-be"))
        return "{" + ",".join(f"{canonical(key)}:{canonical(value[key])}" for key in keys) + "}"
    if isinstance(value, list):
        return "[" + ",".join(map(canonical, value)) + "]"
    if isinstance(value, float):
        return number(value)
    return json.dumps(value, ensure_ascii=False)


for question in filter(None, (item.get("question") for item in json.load(sys.stdin)["items"])):
    digest = hashlib.sha256(canonical(question["asked"]).encode()).hexdigest()
    if digest != question["digest"]:
        sys.exit(f"{question['task']}/{question['step']} has another digest: {question['digest']}")
    print(f"{digest}  {question['task']}/{question['step']}")
