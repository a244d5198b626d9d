#!/usr/bin/env python3
"""Measures the time and storage of a long conversation, and the cost of unrelated triggers.

Run it with the test Python and RabbitMQ. Prints one JSON line per measurement, and exits with 1 if
a `ratio` is above its `target`. The times in a ratio are medians of alternating samples.
"""

import argparse
import json
import sys
import tempfile
import time
from collections import Counter, defaultdict
from collections.abc import Callable, Iterator
from contextlib import contextmanager, redirect_stdout
from pathlib import Path
from statistics import median
from typing import Any

from peers.packages import ROOT
from peers.servers import JOB_SECONDS

sys.path += [
    str(ROOT / it)
    for it in ("tests/e2e/events", "shared/sdks/python/src", "shared/sdks/python/tests")
]

from conversation_worker import text
from installation import Installation

from harness import until
from standfast import Client

TURN_RATIO_MAX, STORAGE_RATIO_MAX, TRIGGER_RATIO_MAX = 1.5, 3, 1.1
EARLY_TURN = 10
TURN_SAMPLES = 21
#: A mailbox keeps its messages for this long, however short the retention is.
MESSAGE_RETENTION_SECONDS = 3600
#: Sums memory by the kind of key, and the lengths of hash fields by the first part of their names.
BYTES_BY_KIND = """
local sums = {}
local function add(name, bytes) sums[name] = (sums[name] or 0) + bytes end
for _, key in ipairs(redis.call('KEYS', '*')) do
    local bytes, kind = redis.call('MEMORY', 'USAGE', key, 'SAMPLES', 0), key:match('}:(%a+):')
    if kind == 'r' then
        local owner = redis.call('HEXISTS', key, 'mailbox') == 1 and 'mailbox.' or 'turns.'
        for _, field in ipairs(redis.call('HKEYS', key)) do
            local length = #field + redis.call('HSTRLEN', key, field)
            add(owner .. field:match('^[^/]*'), length)
            bytes = bytes - length
        end
        add(owner .. 'redis_overhead', bytes)
    else
        add(kind == 'e' and 'turns.events' or kind == 'i' and 'indexes' or 'other', bytes)
    end
end
return cjson.encode(sums)
"""


@contextmanager
def installation(binary: Path, **variables: str) -> Iterator[Installation]:
    with tempfile.TemporaryDirectory() as folder, Installation(Path(folder), binary=binary) as site:
        site.environment |= variables
        with redirect_stdout(sys.stderr):
            site.start(schedulers=1, app=ROOT / "tests/bench/conversation_worker.py")
        yield site


def milliseconds(action: Callable[..., Any], *arguments: Any) -> float:
    start = time.perf_counter()
    action(*arguments)
    return (time.perf_counter() - start) * 1000


class Chats:
    def __init__(self, site: Installation) -> None:
        self._site, self._turns = site, Counter[str]()
        client = site.enter_context(Client(site.environment["STANDFAST_URL"], site.token))
        self.chat = client.conversation("chat")
        self._empty = self._redis_bytes()

    def talk(self, key: str, turns: int = 1) -> None:
        for _ in range(turns):
            self.chat.send(key, text("user", self._turns[key])).result(JOB_SECONDS)
            self._turns[key] += 1

    def wait_until_turns_leave_redis(self) -> None:
        """The latest turn may stay."""
        count = "return #redis.call('KEYS', '*:e:*')"
        until("finished turns to leave Redis", lambda: self._evaluate(count) <= 1, JOB_SECONDS)

    def storage(self, name: str, key: str, prefix: str = "") -> dict[str, Any]:
        """Compares the growth of Redis with the conversation's state as compact JSON."""
        size = len(json.dumps(self.chat.state(key), separators=(",", ":")))
        grown = self._redis_bytes() - self._empty
        parts = {kind: count for kind, count in grown.most_common() if kind.startswith(prefix)}
        blobs = sum(
            it.stat().st_size for it in self._site.folder.glob("blobs/*/**/*") if it.is_file()
        )
        return {
            "name": name,
            "ratio": sum(parts.values()) / size,
            "target": STORAGE_RATIO_MAX,
            "conversation_bytes": size,
            "redis_bytes": sum(parts.values()),
            **({} if prefix else {"blob_bytes": blobs}),
            "redis_bytes_per_turn": {
                kind: count // self._turns[key]
                for kind, count in parts.items()
                if count >= self._turns[key]
            },
        }

    def _redis_bytes(self) -> Counter[str]:
        return Counter(self._evaluate(BYTES_BY_KIND))

    def _evaluate(self, script: str) -> Any:
        url = self._site.environment["STANDFAST_REDIS"]
        return json.loads(self._site.run("redis-cli", "-u", url, "EVAL", script, "0"))


def turns(options: argparse.Namespace) -> Iterator[dict[str, Any]]:
    """Times a turn from `send` to its result, and subtracts the extra time of `state(key)`.

    An early turn with an equally large state separates the cost of size from that of age.
    """
    samples = defaultdict(list)
    with installation(options.binary) as site:
        chats = Chats(site)
        chats.talk("late", options.turns - 1)
        chats.chat.send("large", options.turns - 1).result(JOB_SECONDS)
        for sample in range(TURN_SAMPLES):
            chats.talk(f"early/{sample}", EARLY_TURN - 1)
            for key in (f"early/{sample}", "late", "large"):
                kind = key.partition("/")[0]
                samples[f"{kind}_turn_ms"].append(milliseconds(chats.talk, key))
                chats.chat.state(key)  # Keeps the turn's follow-up work out of the next sample.
                samples[f"{kind}_read_ms"].append(milliseconds(chats.chat.state, key))
    times = {name: median(values) for name, values in samples.items()}
    reading = times["late_read_ms"] - times["early_read_ms"]
    yield {
        "name": f"turn {options.turns} against turn {EARLY_TURN}, beyond reading its state",
        "ratio": (times["late_turn_ms"] - reading) / times["early_turn_ms"],
        "target": TURN_RATIO_MAX,
        "ratio_with_reading": times["late_turn_ms"] / times["early_turn_ms"],
        "ratio_at_equal_size": times["late_turn_ms"] / times["large_turn_ms"],
        **times,
    }


def storage(options: argparse.Namespace) -> Iterator[dict[str, Any]]:
    with installation(options.binary) as site:
        chats = Chats(site)
        chats.talk("long", options.turns)
        yield chats.storage("the mailbox with its messages and states", "long", "mailbox.")
        yield chats.storage("all of Redis, with finished turns", "long")
        site.schedulers[0].stop()
        site.schedulers[0].start(STANDFAST_ARCHIVE_AFTER="1s")
        chats.wait_until_turns_leave_redis()
        yield chats.storage("all of Redis, with turns archived", "long")
    with installation(options.binary, STANDFAST_RETAIN="10s") as site:
        chats = Chats(site)
        chats.talk("long", options.turns)
        chats.wait_until_turns_leave_redis()
        yield chats.storage("all of Redis, with turns past retention", "long")
        if options.expire_messages:
            until(
                "the messages to expire",
                lambda: chats.chat.info("long")["first_message"] == options.turns,
                MESSAGE_RETENTION_SECONDS + JOB_SECONDS,
            )
            yield chats.storage("all of Redis, with turns and messages past retention", "long")


def triggers(options: argparse.Namespace) -> Iterator[dict[str, Any]]:
    """Times an event from its publication to its task's `task.completed` event."""
    with installation(options.binary) as site:
        site.trigger("measured", function="handle")
        completed = site.declare_queue("completed")
        site.bus.channel.queue_bind(completed, f"{site.prefix}.events", "task.completed.*")
        events = site.bus.channel.consume(completed, auto_ack=True, inactivity_timeout=JOB_SECONDS)
        others = [f"other-{it}" for it in range(options.triggers)]
        queues = [f"{site.prefix}.trigger.{it}" for it in others]

        def round_trip(order: int) -> None:
            site.publish("measured", {"order": order})
            assert next(events)[0], "the task did not complete"

        def sample() -> float:
            times = [milliseconds(round_trip, it) for it in range(2 * options.events)]
            return median(times[options.events :])  # The first half is a warm-up.

        alone, crowded = [sample()], []
        for _ in range(options.rounds):
            for name in others:
                site.trigger(name, function="handle", key="${{ event.body.order }}")
            until("the consumers", lambda: all(map(site.bus.consumers, queues)), JOB_SECONDS)
            crowded.append(sample())
            for name in others:
                site.request("DELETE", f"/triggers/{name}")
            alone.append(sample())
    yield {
        "name": f"an event beside {options.triggers} unrelated triggers",
        "ratio": median(crowded) / median(alone),
        "target": TRIGGER_RATIO_MAX,
        "alone_ms": [round(it, 2) for it in alone],
        "crowded_ms": [round(it, 2) for it in crowded],
    }


def main() -> int:
    parts = {it.__name__: it for it in (turns, storage, triggers)}
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--only", choices=parts)
    parser.add_argument("--turns", type=int, default=1000)
    parser.add_argument("--triggers", type=int, default=100)
    parser.add_argument("--events", type=int, default=500, help="events per sample")
    parser.add_argument("--rounds", type=int, default=3, help="samples with unrelated triggers")
    parser.add_argument(
        "--expire-messages", action="store_true", help="wait an hour for the last storage figure"
    )
    parser.add_argument("--binary", type=Path, default=ROOT / "target/release/standfast")
    options, is_missed = parser.parse_args(), False
    for part in [options.only] if options.only else parts:
        for figures in parts[part](options):
            is_missed |= figures["ratio"] > figures["target"]
            print(
                json.dumps(
                    {k: round(v, 2) if isinstance(v, float) else v for k, v in figures.items()}
                ),
                flush=True,
            )
    return int(is_missed)


if __name__ == "__main__":
    raise SystemExit(main())
