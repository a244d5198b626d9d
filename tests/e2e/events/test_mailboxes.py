"""Kept signals, start-or-signal and conversations, over AMQP and from triggers."""

from collections.abc import Callable
from typing import Any

import pytest
from faults import IS_LONG
from installation import Installation, Refused

from harness import until
from standfast.amqp import AmqpPublisher

WAITING_MAX = 250
SOURCES = pytest.mark.parametrize("source", ["amqp", "trigger"])


def sender(
    site: Installation, name: str, source: str, start: str | None = None
) -> Callable[[Any, Any], None]:
    """Returns `send(key, payload)`. Equal payloads have the same message ID."""
    terms = {} if start == "chat" else {"name": "item", "keep": "1h"}
    if source == "trigger":
        signal = {"key": "${{ event.body.key }}", "payload": "${{ event.body.payload }}", **terms}
        site.trigger(name, signal=signal, **({"function": start} if start else {}))
    elif start:
        terms["start"] = {"function": start, "labels": {"trigger": name}}

    def send(key: Any, payload: Any) -> None:
        body, message_id = {"key": key, "payload": payload}, f"{name}/{payload}"
        if source == "trigger":
            site.publish(name, body, message_id=message_id)
        else:
            site.signal(body | terms, message_id=message_id)

    return send


def take(site: Installation, key: str, count: int) -> list[Any]:
    plan = {"function": "take", "input": {"key": key, "count": count}}
    return site.result(site.request("POST", "/tasks", plan)["id"])


@SOURCES
def test_start_or_signal_starts_one_task_per_key_and_keeps_the_order(
    site: Installation, name: str, source: str
) -> None:
    send = sender(site, name, source, "collect")
    for item in [*range(10), 3, 9, "end"]:
        for key in range(4):
            send(f"{name}/{key}", item)
    assert site.results(name, 4) == [list(range(10))] * 4
    for item in ("again", "end"):
        sender(site, f"{name}-next", source, "collect")(f"{name}/0", item)
    assert site.results(f"{name}-next") == [["again"]]


@SOURCES
def test_a_conversation_gets_each_message_once_and_in_order(
    site: Installation, name: str, source: str
) -> None:
    send, keys = sender(site, name, source, "chat"), [f"{name}/{it}" for it in range(3)]
    for message in "abacdbe":
        for key in keys:
            send(key, message)
    assert [site.history(key, 5) for key in keys] == [list("abcde")] * 3


@SOURCES
def test_an_early_signal_with_a_numeric_key_waits_for_its_task(
    site: Installation, name: str, source: str
) -> None:
    sender(site, name, source)(4711, name)
    until("the signal", lambda: any(it["payload"] == name for it in site.signals()))
    assert take(site, "4711", 1) == [name]


def test_the_sdk_publisher_gets_a_reply(site: Installation, name: str) -> None:
    with AmqpPublisher(site.amqp, token=site.token, exchange=site.prefix) as publisher:
        first, again, last = [
            publisher.signal("item", key=name, payload=it, id=it, start="collect")
            for it in ("tea", "tea", "end")
        ]
    assert first["started"] and again["duplicate"] and not last.get("started")
    assert first["tasks"] == again["tasks"] == last["tasks"]
    assert site.result(first["tasks"][0]) == ["tea"]


def test_a_kept_signal_needs_a_message_id(site: Installation, name: str) -> None:
    replies = site.declare_queue(name)
    site.signal({"name": "item", "key": name, "keep": "1h"}, message_id=None, reply_to=replies)
    assert "message_id" in site.bus.receive(replies)["problem"]["detail"]


def test_a_key_belongs_to_its_publisher(site: Installation, name: str) -> None:
    tenants = {it: site.create_token(it, "publisher") for it in ("service:north", "service:south")}
    message = {"key": name, "start": "chat"}
    site.signal(
        message | {"payload": "foreign", "to": "service:south"},
        token=tenants["service:north"],
        message_id="foreign",
    )
    site.rejection("foreign")
    for tenant, token in tenants.items():
        site.signal(message | {"payload": tenant}, token=token, message_id="same")
        assert site.history(name, 1, owner=tenant) == [tenant]


@SOURCES
def test_a_full_mailbox_keeps_the_order_and_blocks_no_other_key(
    site: Installation, name: str, source: str
) -> None:
    send, moved = sender(site, name, source), site.handled("mailbox_full")
    excess = 80  # More than a scheduler's prefetch.
    count = WAITING_MAX + excess
    for number in range(count):
        send(name, number)
    send(name, WAITING_MAX)  # A duplicate of the first message in the overflow queue.
    until("the overflow", lambda: site.handled("mailbox_full") == moved + excess + 1, 180)
    send(f"{name}/other", "other")
    assert take(site, f"{name}/other", 1) == ["other"]
    if source == "amqp":
        with pytest.raises(Refused, match=r"^429"):
            site.request("POST", "/signals", {"name": "item", "key": name, "keep": "1h"})

    for scheduler in site.schedulers:
        scheduler.stop()
        scheduler.start()
        scheduler.wait_until_ready()
    received = take(site, name, 1)
    until("the first to return", lambda: site.handled("signaled"))
    # These arrive while the mailbox has room, and older messages are still in the overflow queue.
    for number in range(count, count + 5):
        received += take(site, name, 1)
        send(name, number)
    received += take(site, name, excess + 5 - len(received))
    until("the overflow to return", lambda: site.handled("signaled") >= excess + 5)
    waiting = sorted((it["number"], it["payload"]) for it in site.signals() if it["key"] == name)
    assert received + [payload for _, payload in waiting] == list(range(count + 5))
    if IS_LONG:
        assert received + take(site, name, WAITING_MAX) == list(range(count + 5))
