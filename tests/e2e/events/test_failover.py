"""Events keep their order, and take effect once, when the process that handles them fails."""

import signal
from collections.abc import Iterator
from http.client import HTTPException
from pathlib import Path
from typing import Any

import pytest
from installation import Installation

from harness import PATIENCE_SECONDS, until

KEYS = 3
VERSIONS = 16
POINTS = ["mailbox.stored:1", "mailbox.stored:2", "mailbox.delivered:1"]


@pytest.fixture
def site(tmp_path: Path) -> Iterator[Installation]:
    """Each test starts its own schedulers."""
    with Installation(tmp_path) as site:
        site.start(schedulers=0)
        yield site


@pytest.mark.parametrize("fault", ["SIGKILL", "SIGTERM", "SIGSTOP"])
def test_the_standby_scheduler_continues_in_queue_order(site: Installation, fault: str) -> None:
    item = {"name": "item", "key": "${{ event.body.key }}", "payload": "${{ event.body.version }}"}
    site.trigger("signals", routing_key="changed", signal=item)
    site.trigger("debounced", routing_key="changed", function="reindex")
    # RabbitMQ disconnects a frozen process after it has missed its heartbeats.
    url = site.amqp.partition("?")[0] + ("?heartbeat=2" if fault == "SIGSTOP" else "")
    active = site.spawn_server("scheduler", STANDFAST_AMQP=url)
    queues = [f"{site.prefix}.{it}" for it in ("mailbox", "trigger.signals", "trigger.debounced")]
    until("the first scheduler", lambda: all(map(site.bus.consumers, queues)))
    standby = site.spawn_server("scheduler")
    standby.wait_until_ready()

    def publish(versions: range) -> None:
        for key in range(KEYS):
            for version in versions:
                site.publish("changed", {"key": f"event/{key}", "version": version})
                site.signal(
                    {"name": "item", "key": f"amqp/{key}", "payload": version, "keep": "1h"}
                )

    # A backlog ensures that the fault interrupts messages in progress.
    active.child.send_signal(signal.SIGSTOP)
    publish(range(VERSIONS // 2))
    active.child.send_signal(signal.SIGCONT)
    until("the first event", site.signals)
    active.child.send_signal(signal.Signals[fault])
    publish(range(VERSIONS // 2, VERSIONS))
    until("the takeover", lambda: standby.metric("intake_messages_total"))
    active.child.send_signal(signal.SIGCONT)  # A frozen scheduler still has its old messages.

    until("all signals", lambda: len(site.signals()) >= 2 * KEYS * VERSIONS)
    mailboxes: dict[str, list[int]] = {}
    for message in sorted(site.signals(), key=lambda it: it["number"]):
        mailboxes.setdefault(message["key"], []).append(message["payload"])
    assert list(mailboxes.values()) == [list(range(VERSIONS))] * 2 * KEYS

    def remaining() -> list[Any]:
        return [it for it in site.tasks() if it["state"] != "cancelled"]

    until("all debounced tasks", lambda: len(site.tasks()) == KEYS * VERSIONS)
    until("one task per key", lambda: len(remaining()) == KEYS)
    inputs = [site.get(f"/tasks/{it['id']}/input") for it in remaining()]
    assert {it["key"]: it["version"] for it in inputs} == {
        f"event/{key}": VERSIONS - 1 for key in range(KEYS)
    }


def prepare_messages(site: Installation, key: str) -> list[Any]:
    """Returns a message for a new conversation, and a signal for a task that is waiting."""
    plan = {"function": "take", "input": {"key": key, "count": 2}}
    task = site.request("POST", "/tasks", plan)["id"]
    until("the wait", lambda: site.get(f"/tasks/{task}").get("holds"))
    message = {"key": key, "id": "first", "payload": "first"}
    return [message | {"start": "chat"}, message | {"name": "item", "keep": "1h"}]


def assert_delivered_once(site: Installation, messages: list[Any]) -> None:
    # Nothing is sent until then, because any request to a mailbox would finish its work.
    assert [site.history(key, 1) for key in POINTS] == [["first"]] * len(POINTS)
    until("the delivery of the signals", lambda: not site.signals())
    for message in messages:
        assert site.request("POST", "/signals", message)["duplicate"]
        site.request("POST", "/signals", message | {"id": "second", "payload": "second"})
    expected = [["first", "second"]] * len(POINTS)
    assert [site.history(key, 2) for key in POINTS] == expected
    assert [site.result(it["id"]) for it in site.tasks(kind="take")] == expected
    assert len(site.tasks(kind="chat")) == 2 * len(POINTS)


def test_a_scheduler_delivers_the_messages_of_a_crashed_api(site: Installation) -> None:
    messages = [it for point in POINTS for it in prepare_messages(site, point)]
    for message in messages:
        api = site.spawn_server("api", STANDFAST_CRASH=message["key"])
        api.wait_until_ready()
        with pytest.raises((OSError, HTTPException)):
            site.request("POST", "/signals", message, api=api)
        assert api.child.wait(PATIENCE_SECONDS) == -signal.SIGKILL
    site.spawn_server("scheduler")
    assert_delivered_once(site, messages)


def test_the_message_of_a_crashed_scheduler_is_delivered_once(site: Installation) -> None:
    messages = [it for point in POINTS for it in prepare_messages(site, point)]
    replies = site.declare_queue("replies")
    for message in messages:
        site.signal(message, reply_to=replies)
        crashing = site.spawn_server("scheduler", STANDFAST_CRASH=message["key"])
        assert crashing.child.wait(PATIENCE_SECONDS) == -signal.SIGKILL
        successor = site.spawn_server("scheduler")
        assert site.bus.receive(replies)["signaled"]["duplicate"]
        assert successor.stop(signal.SIGTERM) == 0
    site.spawn_server("scheduler")
    assert_delivered_once(site, messages)
