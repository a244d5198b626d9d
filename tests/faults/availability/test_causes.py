"""`once` keys, and tasks without an idempotency key, survive failovers and restores."""

import unittest
from functools import partial

from shop import Shop, long_only, new_shop, runbook
from topologies import Cluster, Sentinel, Topology, eventually

RESTORE, _, FINISH = runbook("Restore a backup")
ORDERS, RIVALS = 6, 3


def remind(shop: Shop, order: str, rival: int) -> str:
    plan = {"function": "reminder", "input": {"order": order}, "wait_for_handlers": True}
    return str(shop.request("POST", "/tasks", plan | {"idempotency_key": f"{order}/{rival}"})["id"])


def restore(shop: Shop) -> None:
    with shop.stopped():
        shop.shell(RESTORE, BACKUP="backup")
    shop.wait_for_recovery_mode()


class OnceTest(unittest.TestCase):
    def race_across_a_failover(self, shop: Shop, redis: Topology) -> None:
        shop.open(redis)
        tasks: dict[str, list[str]] = {}
        for number in range(ORDERS):
            order = f"order-{number}"
            tasks[order] = [remind(shop, order, rival) for rival in range(RIVALS)]
            if number == ORDERS // 2:
                eventually("a payment", shop.payments)
                host = redis.roles()[0].host
                redis.kill(host)
                redis.wait_for_primaries(outside=host)

        def have_completed(order: str) -> bool:
            views = {task: shop.get(f"/tasks/{task}") for task in tasks[order]}
            for task, view in views.items():
                if any(it["reason"] == "uncertain_effect" for it in view.get("holds", [])):
                    shop.resolve(task, order)
            return all(view["state"] == "completed" for view in views.values())

        for order, rivals in tasks.items():
            rivals.append(remind(shop, order, RIVALS))
            eventually(order, partial(have_completed, order))
            for task in rivals:
                shop.assert_paid(task, order)

    def test_sentinel(self) -> None:
        with new_shop() as shop:
            self.race_across_a_failover(shop, Sentinel(shop))

    @long_only
    def test_cluster(self) -> None:
        with new_shop() as shop:
            self.race_across_a_failover(shop, Cluster(shop))


class RestoreTest(unittest.TestCase):
    def test_a_key_stays_taken_although_its_task_is_lost(self) -> None:
        with new_shop() as shop:
            shop.open_embedded()
            shop.shell("standfast backup backup")
            shop.assert_paid(remind(shop, "lost", 0), "lost")
            shop.assert_paid(shop.submit("purchase", "later"), "later")  # Flushes that receipt.
            restore(shop)
            shop.shell(FINISH)
            for rival in 1, 0:
                shop.assert_paid(remind(shop, "lost", rival), "lost")

    def test_repeated_messages_start_the_same_tasks(self) -> None:
        def signal(order: str) -> str:
            start = {"function": "basket", "input": {"order": order}, "wait_for_handlers": True}
            body = {"name": "go", "key": order, "id": "m1", "start": start}
            return str(shop.request("POST", "/signals", body)["tasks"][0])

        def say(key: str, message: str) -> str:
            options = {"conversation": {}, "wait_for_handlers": True}
            body = {"message": message, "id": message, "options": options}
            sent = shop.request("POST", f"/conversations/chat/messages?key={key}", body)
            return str(sent["tasks"][0])

        def start() -> dict[str, str]:
            return {
                "signalled": signal("signalled"),
                "said": say("paid", "said"),
                "continued": shop.submit("subscription", "continued"),
            }

        with new_shop() as shop:
            shop.open_embedded()
            shop.shell("standfast backup backup")
            shop.shell(f"standfast result {say('paid', 'hello')}")  # It is not repeated.
            paid = start()
            for task in paid.values():
                shop.shell(f"standfast result {task}")
            cancelled = [signal("slow"), say("cancelled", "slow")]
            for task in cancelled:
                shop.cancel(task)
            restore(shop)
            self.assertEqual(start(), paid)
            self.assertEqual([signal("slow"), say("cancelled", "slow")], cancelled)
            shop.shell(FINISH)
            for order, task in paid.items():
                receipt = shop.payments()[order]["receipt"]
                self.assertIn(receipt, shop.shell(f"standfast result {task}"))
            for task in cancelled:
                shop.wait_for(task, "cancelled")
            self.assertEqual(shop.payments().keys(), paid.keys())
