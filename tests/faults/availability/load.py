"""Clients that record what was acknowledged, so that a test can check it after the faults."""

import itertools
import threading
import time
from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager
from dataclasses import dataclass, field
from datetime import datetime
from typing import Any

from broker import Bus
from installation import Refused
from shop import IS_LONG, Shop, plan
from topologies import eventually

#: Each client's pause between orders.
PAUSE_SECONDS = 2.0 if IS_LONG else 3.0
#: How long before a fault a payment can have been sent and still count as in flight.
IN_FLIGHT_SECONDS = 3.0


@dataclass
class Order:
    name: str
    kind: str
    started_at: float = field(default_factory=time.time)
    #: Unknown after an AMQP submission.
    task: str = ""
    goal: str = ""
    is_rewound: bool = False
    is_cancelled: bool = False
    revoked_token: str = ""

    @property
    def pays(self) -> bool:
        return not (self.is_cancelled or self.revoked_token)


Scenario = Callable[[Shop, Order], None]


def purchase(shop: Shop, order: Order) -> None:
    order.task = shop.submit("purchase", order.name)


def over_amqp(shop: Shop, order: Order) -> None:
    """A submission and a kept signal, which only RabbitMQ acknowledges."""
    with closing(Bus(shop.amqp)) as bus:
        body, headers = plan("delivery", order.name), {"standfast-token": shop.token}
        bus.publish(shop.prefix, "submit", body, message_id=order.name, headers=headers)
        shop.signal({"name": "go", "key": order.name, "keep": "2h"}, bus=bus)


def kept_signal(shop: Shop, order: Order) -> None:
    body = {"name": "go", "key": order.name, "id": order.name, "keep": "2h"}
    shop.request("POST", "/signals", body)
    order.task = shop.submit("delivery", order.name)


def approval(shop: Shop, order: Order) -> None:
    order.task = shop.submit("reviewed", order.name)
    step = f"/tasks/{order.task}/steps/review-1"

    def approve() -> bool:
        # After a 503, the answer may have been stored, and then the question is gone.
        if shop.wait_for(order.task, "approval", "completed", "uncertain_effect") == "approval":
            digest = shop.get(f"{step}/question")["digest"]
            shop.request("POST", f"{step}/answers", {"answer": "approve", "digest": digest})
        return True

    retry_if_outdated(f"the approval of {order.task}", approve)


def cancellation(shop: Shop, order: Order) -> None:
    order.task = shop.submit("delivery", order.name)
    shop.cancel(order.task)
    order.is_cancelled = True


def amendment(shop: Shop, order: Order) -> None:
    order.task, order.goal = shop.submit("delivery", order.name), f"Deliver {order.name}"
    shop.request("POST", f"/tasks/{order.task}/amend", {"goal": order.goal})
    shop.release(order.task, order.name)


def rewind(shop: Shop, order: Order) -> None:
    order.task = shop.submit("delivery", order.name)
    path = f"/tasks/{order.task}/rewind"

    def confirm() -> Any:
        shop.wait_for(order.task, "signal")
        digest = shop.get(path, to="quote-1")["digest"]
        return shop.request("POST", path, {"to": "quote-1", "digest": digest})

    retry_if_outdated(f"the rewind of {order.task}", confirm)
    order.is_rewound = True
    shop.release(order.task, order.name)


def revocation(shop: Shop, order: Order) -> None:
    order.revoked_token = shop.issue_token(order.name)
    shop.revoke_tokens(order.name)


def retry_if_outdated(what: str, command: Callable[[], Any]) -> None:
    """A read promises nothing, so a failover can remove the step that a command refers to."""

    def attempt() -> Any:
        try:
            return command()
        except Refused as refusal:
            if refusal.status not in (404, 409, 422):
                raise
            print(f"retrying {what}: {str(refusal)[:200]}")
            return None

    eventually(what, attempt)


ALL = (purchase, over_amqp, kept_signal, approval, cancellation, amendment, rewind, revocation)


class Load:
    """Runs one client for each scenario. `orders` has those that were fully acknowledged."""

    def __init__(
        self, shop: Shop, scenarios: Sequence[Scenario] = ALL, pause: float = PAUSE_SECONDS
    ) -> None:
        self.orders: list[Order] = []
        self._shop, self._pause = shop, pause
        self._kinds = {it.__name__ for it in scenarios}
        self._numbers = itertools.count()
        self._faults: list[tuple[float, float]] = []
        self._stopping = threading.Event()
        pool = shop.enter_context(ThreadPoolExecutor(len(scenarios)))
        shop.callback(self._stopping.set)
        self._clients = [pool.submit(self._run, it) for it in scenarios]

    def wait_for_progress(self) -> None:
        """Waits until a new order of every kind has been acknowledged, and paid if it pays."""
        since, missing = time.time(), set(self._kinds)

        def has_progressed() -> bool:
            for client in self._clients:
                if client.done():
                    client.result()
            self._shop.assert_not_recovering()
            paid = self._shop.payments()
            new = [it for it in self.orders if it.started_at > since]
            missing.difference_update(it.kind for it in new if it.name in paid or not it.pays)
            return not missing

        try:
            eventually("new orders", has_progressed)
        except AssertionError as error:
            report = self._shop.try_shell("standfast doctor").stdout
            raise AssertionError(f"{error}\nno progress: {missing}\n{report}") from error

    @contextmanager
    def fault(self, name: str) -> Iterator[None]:
        """Payments may become uncertain only within this block. Work must resume after it."""
        start = time.time()
        print(f"{time.strftime('%T')} {name}", flush=True)
        yield
        end = time.time()
        self._faults.append((start - IN_FLIGHT_SECONDS, end + IN_FLIGHT_SECONDS))
        self.wait_for_progress()
        print(f"  lasted {end - start:.1f} s; new orders done {time.time() - end:.1f} s later")

    def stop(self) -> None:
        self._stopping.set()
        for client in self._clients:
            client.result()

    def check(self) -> None:
        """Stops the clients, and checks every acknowledgement without repeating its request."""
        self.stop()
        outcomes = Counter(self._check(order) for order in self.orders)
        assert self._shop.payments().keys() == {it.name for it in self.orders if it.pays}
        assert len(self._shop.tasks()) == sum(not it.revoked_token for it in self.orders)
        self._shop.assert_not_recovering()
        self._shop.assert_intact()
        print(f"{len(self.orders)} orders: {dict(outcomes)}")

    def _run(self, scenario: Scenario) -> None:
        while not self._stopping.is_set():
            order = Order(f"{scenario.__name__}-{next(self._numbers)}", scenario.__name__)
            scenario(self._shop, order)
            self.orders.append(order)
            self._stopping.wait(self._pause)

    def _check(self, order: Order) -> str:
        shop, outcome = self._shop, "paid"
        if order.revoked_token:
            eventually(order.name, lambda: shop.rejects(order.revoked_token))
            return "revoked"
        if order.is_cancelled:
            shop.assert_cancelled(order.task, order.name)
            return "cancelled"
        label = f"order={order.name}"
        task = order.task or eventually(order.name, lambda: shop.tasks(label=label))[0]["id"]
        if shop.wait_for(task, "completed", "uncertain_effect") != "completed":
            payment = shop.payments().get(order.name)
            (effect,) = shop.get(f"/tasks/{task}/effects")["effects"]
            intended_at = datetime.fromisoformat(effect["intended_at"].replace("Z", "+00:00"))
            at = payment["at"] if payment else intended_at.timestamp()
            was_in_flight = any(start <= at <= end for start, end in self._faults)
            assert was_in_flight, shop.cli("events", task)
            shop.resolve(task, order.name)
            outcome = "uncertain and sent" if payment else "uncertain and not sent"
        shop.assert_paid(task, order.name)
        if order.goal:
            assert shop.get(f"/tasks/{task}").get("goal") == order.goal, order
        if order.is_rewound:
            events = shop.get(f"/tasks/{task}/events", limit=200)["events"]
            assert any(it["type"] == "task_rewound" for it in events), order
        return outcome
