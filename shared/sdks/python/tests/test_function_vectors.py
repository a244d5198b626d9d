"""The function runtime against the vectors that all SDKs share."""

from __future__ import annotations

import asyncio
import json
import unittest
from pathlib import Path
from typing import Any

from standfast import App, call, patched, scope
from standfast._functions.driver import Local
from standfast._functions.identity import CallIds, canonical, digest
from standfast._functions.patches import patch
from standfast._functions.versions import RUNTIME
from standfast._handlers import Handler
from standfast.testing._handlers import invoke
from standfast.testing._replay import MemoryHost, MemoryJournal
from standfast.types import Json

VECTORS = json.loads((Path(__file__).parents[2] / "vectors" / "functions.json").read_bytes())


async def interpret(script: list[Json]) -> list[Any]:
    return [await operate(operation) for operation in script]


async def operate(operation: Json) -> Any:
    match operation:
        case {"all": scripts}:
            return await asyncio.gather(*map(interpret, scripts))
        case {"race": calls}:
            tasks = [asyncio.create_task(operate(item)) for item in calls]
            [winner], _ = await asyncio.wait(tasks, return_when=asyncio.FIRST_COMPLETED)
            return winner.result()
        case {"scope": name, "do": script}:
            with scope(name):
                return await interpret(script)
        case {"patched": name}:
            return await patched(name)
    return await call(operation["call"], operation["args"])


async def first_request(handler: Handler, case: Any) -> Json:
    """Returns the first request with `calls` or `missing`, or else the output."""
    journal, found = MemoryJournal({"runtime": RUNTIME} | case), dict[str, Any]()

    async def sync(request: Json, local: Local) -> Json:
        if calls := request.get("calls"):
            found["calls"] = [{"id": c["step"]["id"], "seen": c["seen"]} for c in calls]
        elif "missing" in request:
            found["missing"] = request["missing"]
        return journal.response(request, "ended" if found else "running")

    host = MemoryHost({"attempt": 2, "input": {"script": case["script"]}}, {}, sync)
    output = (await invoke(handler, host)).unwrap()
    return found or {"output": output}


class FunctionVectors(unittest.TestCase):
    def test_ids(self) -> None:
        for case in VECTORS["ids"]:
            ids = CallIds(case["step"])
            for item in case["calls"]:
                self.assertEqual(ids.next(*item["scopes"], item["name"]), item["id"])

    def test_fingerprints(self) -> None:
        for case in VECTORS["fingerprints"]:
            content = canonical(case["target"], case["args"])
            self.assertEqual(content.decode(), case["canonical"])
            self.assertEqual(digest(content), case["fingerprint"])

    def test_a_patch_omits_at_least_the_shared_arguments(self) -> None:
        for case in VECTORS["shared"]:
            with self.subTest(case["name"]):
                sent = patch(case["base"], case["args"])["value"]
                self.assertLessEqual(len(json.dumps(sent)), len(json.dumps(case["sent"])))

    def test_replay(self) -> None:
        handler = App().task(interpret)._handler
        for case in VECTORS["replay"]:
            with self.subTest(case["name"]):
                self.assertEqual(asyncio.run(first_request(handler, case)), case["expect"])
