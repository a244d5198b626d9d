"""Finished functions are compressed in Redis, and behave as before."""

import json
import signal
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import pytest
from installation import Installation

from harness import until

LIVE, COMPRESSED, ARCHIVED = "", "19 compressed", "12 stub"
FORM = "return string.match(redis.call('HGET', KEYS[1], 'archive') or '', '%d+ %a+', 17)"
MEMORY = """local bytes = 0
for _, key in ipairs(redis.call('KEYS', '*:' .. ARGV[1])) do
    bytes = bytes + redis.call('MEMORY', 'USAGE', key, 'SAMPLES', 0)
end
return bytes"""


@pytest.fixture
def site(tmp_path: Path) -> Iterator[Installation]:
    with Installation(tmp_path) as site:
        site.start(schedulers=0)
        yield site


@contextmanager
def scheduler(site: Installation, action: str) -> Iterator[None]:
    process = site.spawn_server("scheduler", **{f"STANDFAST_{action.upper()}_AFTER": "1s"})
    process.wait_until_ready()
    yield
    process.stop(signal.SIGTERM)


def evaluate(site: Installation, *arguments: str) -> str:
    return site.run("redis-cli", "-u", site.environment["STANDFAST_REDIS"], "EVAL", *arguments)


def memory(site: Installation, task: str) -> int:
    return int(evaluate(site, MEMORY, "0", task))


def wait_for_form(site: Installation, task: str, form: str) -> None:
    key = f"{{standfast:p{task[1:3]}}}:r:{task}"
    until(f"{task} to be `{form}`", lambda: evaluate(site, FORM, "1", key) == form)


def complete(site: Installation, plan: Any) -> str:
    task = site.request("POST", "/tasks", plan)["id"]
    site.result(task)
    return task


def read(site: Installation, task: str) -> list[str]:
    assert "the hash chain is intact" in site.cli("verify", task)
    return [site.cli(it, task, "--json") for it in ("events", "result", "steps", "children")]


def test_a_function_is_compressed_rewound_and_then_archived(site: Installation) -> None:
    plan = {"function": "relay", "input": {"value": "naïve"}, "idempotency_key": "k"}
    task = complete(site, plan)
    before, listed, size = read(site, task), site.tasks(), memory(site, task)
    child = json.loads(before[-1])["children"][0]["id"]
    with scheduler(site, "compress"):
        for member in (task, child):
            wait_for_form(site, member, COMPRESSED)
        assert memory(site, task) < size / 2
        assert (read(site, task), site.tasks(), complete(site, plan)) == (before, listed, task)
        site.cli("rewind", f"{task}/echo-1", "--yes")
        assert site.result(task) == "naïve"
        wait_for_form(site, task, COMPRESSED)
    rewound = read(site, task)
    assert rewound != before
    with scheduler(site, "archive"):
        for member in (task, child):
            wait_for_form(site, member, ARCHIVED)
    assert read(site, task) == rewound


def test_a_conversation_continues_after_a_compressed_turn(site: Installation) -> None:
    with scheduler(site, "compress"):
        for count, message in enumerate(["a", "b"], 1):
            site.signal({"key": "k", "payload": message, "start": {"function": "chat"}})
            assert site.history("k", count) == ["a", "b"][:count]
            wait_for_form(site, site.ledger("turn")[-1]["task"], COMPRESSED)


def test_plans_and_large_functions_stay_and_a_purge_leaves_nothing(site: Installation) -> None:
    timer = {"id": "main", "uses": "timer", "with": {"for": "1s"}, "if": "false"}
    plan = complete(site, {"kind": "plan", "steps": [timer]})
    large = complete(site, {"function": "echo", "input": {"value": "x" * 100_000}})
    with scheduler(site, "compress"):
        # The second task shows that the round which has passed the others is over.
        for value in range(2):
            task = complete(site, {"function": "echo", "input": {"value": value}})
            wait_for_form(site, task, COMPRESSED)
        for kept in (plan, large):
            wait_for_form(site, kept, LIVE)
        site.cli("purge", task, "--yes")
        assert memory(site, task) == 0
