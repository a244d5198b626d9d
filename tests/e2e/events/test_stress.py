"""Conversations and orders under faults. STANDFAST_TEST_LONG selects the full sizes."""

from collections.abc import Callable, Iterator
from functools import partial
from itertools import groupby, pairwise
from pathlib import Path
from random import Random
from typing import Any

import pytest
from broker import Bus, PrivateRabbit
from faults import IS_LONG, SEED, STALL_SECONDS, Faults, persist
from installation import Installation

from harness import until

MESSAGES, CONVERSATIONS, ORDERS = (10_000, 100, 1_000) if IS_LONG else (280, 10, 56)
SENDERS = 8
#: The share of acknowledged messages that are sent again.
DUPLICATES = 0.2


@pytest.fixture(scope="module")
def rabbit(tmp_path_factory: pytest.TempPathFactory) -> Iterator[PrivateRabbit]:
    node = PrivateRabbit(tmp_path_factory.mktemp("rabbitmq"))
    try:
        node.start()
        yield node
    finally:
        node.kill()


@pytest.fixture
def site(tmp_path: Path, rabbit: PrivateRabbit) -> Iterator[Installation]:
    with Installation(tmp_path, rabbit.url) as site:
        site.environment |= {"STANDFAST_CLAIM_LENGTH": "5s", "STANDFAST_BUILD": "old"}
        site.start(apis=2)
        site.bus.close()  # It would not notice that RabbitMQ was killed.
        yield site


def assert_consistent(site: Installation, count: int) -> dict[str, Any]:
    """Returns all tasks by ID."""
    tasks = {it["id"]: it for it in site.tasks()}
    assert len(tasks) == count
    for task in tasks.values():
        assert task["state"] == "completed", task
        report = site.get(f"/tasks/{task['id']}/verify")
        assert report["ok"], (task["id"], report)
    assert site.bus.ready(f"{site.prefix}.rejected") == 0, site.cli("dead", "list")
    assert site.signals() == site.signals("expired") == []
    return tasks


def test_conversations_consume_each_message_once_and_in_order(
    site: Installation, rabbit: PrivateRabbit
) -> None:
    random, keys = Random(SEED), [f"customer-{it}" for it in range(CONVERSATIONS)]
    acknowledged: dict[str, list[list[str]]] = {key: [[] for _ in range(SENDERS)] for key in keys}

    def send(sender: int, key: str, message: str, is_repeated: bool, bus: Bus) -> None:
        def attempt(text: str) -> None:
            if sender % 2:
                site.signal(
                    {"key": key, "payload": text, "start": "chat"}, bus=bus, message_id=text
                )
            else:
                path = f"/conversations/chat/messages?key={key}"
                site.request(
                    "POST", path, {"message": text, "id": text}, api=random.choice(site.apis)
                )

        persist(message, partial(attempt, message))
        acknowledged[key][sender].append(message)
        if is_repeated:
            persist("a duplicate", partial(attempt, random.choice(acknowledged[key][sender])))

    def jobs(sender: int) -> Iterator[Callable[[Bus], None]]:
        for number in range(MESSAGES // SENDERS):
            if number % 3 == 0:  # Consecutive messages for one key are the easiest to reorder.
                key = random.choice(keys)
            yield partial(send, sender, key, f"{sender}/{number}", random.random() < DUPLICATES)

    Faults(site, rabbit).run(
        [list(jobs(it)) for it in range(SENDERS)],
        lambda: len({it["message"] for it in site.ledger("turn")}),
    )

    histories = {
        key: site.history(key, sum(map(len, sent)))
        for key, sent in acknowledged.items()
        if any(sent)
    }
    tasks, ledger = assert_consistent(site, MESSAGES), site.ledger("turn")
    assert {it["build"] for it in ledger} == {"old", "new"}
    for key, history in histories.items():
        by_sender = [
            [it for it in history if it.startswith(f"{sender}/")] for sender in range(SENDERS)
        ]
        assert by_sender == acknowledged[key], key
        # A step may be retried, but only by the same task, and not once the next turn has begun.
        records = ((it["number"], it["message"], it["task"]) for it in ledger if it["key"] == key)
        turns = [turn for turn, _ in groupby(records)]
        assert [turn[:2] for turn in turns] == list(enumerate(history, 1)), key
        for earlier, later in pairwise(tasks[task] for _, _, task in turns):
            assert earlier["ended_at"] <= later["created_at"], (earlier, later)


def order_events(order: int) -> dict[str, Any]:
    """Returns the routing key and body of each event of an order."""
    return {
        "placed": ("placed", {"order": order}),
        "deposit": ("paid", {"order": order, "cents": 100}),
        "balance": ("paid", {"order": order, "cents": 1_000 + order}),
        "shipped": ("shipped", {"order": order, "parcel": f"P{order}"}),
    }


#: The sequences in which an order's events arrive. A word in capitals waits for that condition.
ARRIVALS = [
    "shipped deposit deposit balance KEPT placed",
    "deposit KEPT placed placed WAITING deposit balance shipped",
    "placed deposit balance shipped",
    "deposit placed deposit shipped balance placed balance shipped",
    "placed WAITING shipped deposit deposit balance",
]


def test_orders_with_early_late_and_repeated_events_are_paid_once(
    site: Installation, rabbit: PrivateRabbit
) -> None:
    key = "${{ event.body.order }}"
    site.trigger("placed", function="fulfil", key=key, labels={"order": key})
    for name in ("paid", "shipped"):
        site.trigger(name, signal={"name": name, "key": key})

    def send(order: int, arrival: str, bus: Bus) -> None:
        conditions = {
            "KEPT": lambda: any(it["key"] == str(order) for it in site.signals()),
            "WAITING": lambda: any(it.get("holds") for it in site.tasks(label=f"order={order}")),
        }
        for word in arrival.split():
            what = f"{word}/{order}"
            if word in conditions:
                until(what, partial(persist, what, conditions[word]), STALL_SECONDS)
            else:
                # An order that is placed again has a new message ID, and is recognised by its key.
                properties = {} if word == "placed" else {"message_id": what}
                persist(
                    what,
                    partial(bus.publish, site.exchange, *order_events(order)[word], **properties),
                )

    jobs = [partial(send, order, ARRIVALS[order % len(ARRIVALS)]) for order in range(ORDERS)]
    Random(SEED).shuffle(jobs)
    Faults(site, rabbit).run(
        [jobs[it::SENDERS] for it in range(SENDERS)],
        lambda: len({it["order"] for it in site.ledger("payment")}),
    )

    results = {int(it["key"]): site.result(it["id"]) for it in site.tasks()}
    for order in range(ORDERS):
        assert results[order] == [body for _, body in order_events(order).values()][1:]
        send(order, "placed deposit balance shipped", site.bus)
    until(
        "the duplicates for finished orders",
        lambda: site.handled("known") == 4 * ORDERS,
        STALL_SECONDS,
    )
    assert_consistent(site, ORDERS)
    payments = sorted((it["order"], it["cents"]) for it in site.ledger("payment"))
    assert payments == [(order, 1_100 + order) for order in range(ORDERS)]
