"""Judges one run of a program, from the workers' ledger and the results that the server stored.

Each run of a step's body returns `<CALL#NONCE>`, so a result identifies the call that it belongs
to and the run that produced it. The oracle knows nothing about the SDKs' IDs or scheduling.
"""

from __future__ import annotations

import json
import re
from collections import Counter
from collections.abc import Iterator
from typing import Any

from grammar import SIGNALS, Program

Row = dict[str, Any]

RESULT = re.compile(r"<([^<>#]+)#\w+>")
#: Allows for clocks that are rounded to milliseconds, and for an event loop's cached time.
CLOCK_SLACK_MS = 10


def executions(rows: list[Row]) -> list[list[Row]]:
    """Returns the trace of each execution of the code, in the order in which they began."""
    traces: dict[str, list[Row]] = {}
    for row in rows:
        if "execution" in row:
            traces.setdefault(row["execution"], []).append(row)
    return [until_return(trace) for trace in traces.values()]


def until_return(trace: list[Row]) -> list[Row]:
    kinds = [row["kind"] for row in trace]
    return trace[: kinds.index("returned") + 1] if "returned" in kinds else trace


def without_unwinding(trace: list[Row]) -> list[Row]:
    """Drops what follows the last result: discarded code may do anything while it unwinds."""
    ends = (index + 1 for index, row in enumerate(trace) if row["value"] is not None)
    return trace[: max(ends, default=0)]


def committed(trace: list[Row], stored_gate: Row | None) -> list[Row]:
    """Returns the observations that precede a call which is known to be stored.

    When a native timer fires or a thread returns, that is recorded with the next call. If the
    execution is lost before then, nothing depends on what it saw, and the next one may differ.
    """
    answered = {row["label"] for row in trace if row["value"] is not None}
    for end in range(len(trace), 0, -1):
        row = trace[end - 1]
        is_answered = row["kind"] == "calls" and row["label"] in answered
        if is_answered or row["kind"] == "returned" or row is stored_gate:
            return trace[:end]
    return []


def violations(
    program: Program, rows: list[Row], entries: list[Row], stored_gate: Row | None
) -> Iterator[str]:
    """`entries` are those of the function and of its cleanup. `stored_gate` is the row of an
    execution that has stored its wait at the gate, or began after that.
    """
    traces = executions(rows)
    stored = {found[0] for found in RESULT.finditer(json.dumps(entries))}
    for trace in traces:
        yield from own_results(program, trace, stored)
        yield from signals_in_order(trace)
    if any(node.is_native for node in program.body.walk()):
        yield from same_on_replay([committed(trace, stored_gate) for trace in traces])
    else:
        yield from same_on_replay([without_unwinding(trace) for trace in traces])
    yield from no_repeats(rows, stored)
    yield from no_early_timeouts(program, rows)
    yield from released(program, rows, stored)


def own_results(program: Program, trace: list[Row], stored: set[str]) -> Iterator[str]:
    identical = {str(node.site) for node in program.body.walk() if node.style == "identical"}
    received: Counter[str] = Counter()
    for row in trace:
        if found := RESULT.search(str(row["value"])):
            received[found[0]] += 1
            label = row["label"]
            if label and label.rpartition("/")[2] in identical:
                label = f"{row['run']}/anyone"
            if label and found[1] != label:
                yield f"swap: call {row['label']} received {found[0]}"
            if found[0] not in stored:
                yield f"unstored: the code received {found[0]}, which is not in the journal"
    yield from (f"swap: {n} calls received {it}" for it, n in received.items() if n > 1)


def signals_in_order(trace: list[Row]) -> Iterator[str]:
    payloads = [row["value"] for row in trace if isinstance(row["value"], dict)]
    for name in SIGNALS:
        numbers = [it["number"] for it in payloads if it["signal"] == name]
        if numbers != list(range(len(numbers))):
            yield f"signal: `{name}` was sent as 0, 1, 2… and received as {numbers}"


def same_on_replay(traces: list[list[Row]]) -> Iterator[str]:
    seen = [[(row["kind"], row["label"], row["value"]) for row in trace] for trace in traces]
    longest = max(seen, key=len, default=[])
    for other in seen:
        for index, (one, another) in enumerate(zip(other, longest, strict=False)):
            if one != another:
                yield f"divergence: observation {index} was both {one} and {another}"
                break


def no_repeats(rows: list[Row], stored: set[str]) -> Iterator[str]:
    """A step may run again only if its result was not stored."""
    runs = [row for row in rows if row["kind"] == "ran"]
    for index, run in enumerate(runs):
        if run["value"] not in stored:
            continue
        for later in runs[index + 1 :]:
            if later["step"] == run["step"]:
                is_repeat = later["number"] >= run["number"]
            else:
                is_repeat = later["label"] == run["label"] and "anyone" not in run["label"]
            if is_repeat:
                yield f"repeat: {run['value']} was stored, and {later['step']} ran it again"


def no_early_timeouts(program: Program, rows: list[Row]) -> Iterator[str]:
    durations = {str(node.site): node.ms for node in program.body.walk()}
    began: dict[str, float] = {}
    for row in rows:
        if row["kind"] == "timing":
            began.setdefault(row["label"], row["ms"])
        elif row["kind"] == "timeout":
            elapsed = row["ms"] - began[row["label"]]
            if elapsed + CLOCK_SLACK_MS < durations[row["label"].rpartition("/")[2]]:
                yield f"timeout: {row['label']} fired after {elapsed:.0f} ms"


def released(program: Program, rows: list[Row], stored: set[str]) -> Iterator[str]:
    required = {str(node.site) for node in program.body.walk() if node.must_release}
    finished = {found[1] for found in map(RESULT.match, stored) if found}
    for label in {row["label"] for row in rows if row["kind"] == "entered"} - finished:
        if label.rpartition("/")[2] in required:
            yield f"cleanup: the `finally` block of {label} did not finish its step"
