"""Failovers between network namespaces, under load."""

import itertools
import os
import unittest
from dataclasses import dataclass

from load import Load
from network import Network
from shop import new_shop
from topologies import Sentinel, eventually

FAILOVERS = int(os.environ.get("STANDFAST_TEST_FAILOVERS", "20"))


@dataclass
class Faults:
    """Each method replaces the primary, and waits for progress before the fault ends."""

    network: Network
    redis: Sentinel
    load: Load

    def crash(self) -> None:
        primary = self.redis.roles()[0]
        with self.load.fault("kill the primary"):
            primary.kill()
            self.redis.wait_for_primaries(outside=primary.host)

    def crash_with_a_lagging_replica(self) -> None:
        primary, lagging, _ = self.redis.roles()
        with self.network.partition(primary.host, lagging.host):
            self.load.wait_for_progress()
            with self.load.fault("kill the primary's host while a replica lags"):
                self.redis.kill(primary.host)
                self.redis.wait_for_primaries(outside=primary.host)

    def manual(self) -> None:
        primary, replica, _ = self.redis.roles()
        (sentinel,) = (it for it in self.redis.sentinels if it.host == replica.host)
        with self.load.fault("SENTINEL FAILOVER"):
            eventually("Sentinel", lambda: sentinel.command("SENTINEL", "FAILOVER", "main") == "OK")
            eventually("the demotion", lambda: not primary.is_primary)

    def split_brain(self) -> None:
        primary, *replicas = self.redis.roles()
        with (
            self.network.partition(primary.host, *(it.host for it in replicas)),
            self.load.fault("cut off the primary from all but Standfast"),
        ):
            self.redis.wait_for_primaries(outside=primary.host)

    def isolation(self) -> None:
        host = self.redis.roles()[0].host
        with self.network.isolate(host), self.load.fault("isolate the primary"):
            self.redis.wait_for_primaries(outside=host)


class FailoversTest(unittest.TestCase):
    def test_failovers_lose_no_acknowledged_write_and_repeat_no_payment(self) -> None:
        with new_shop() as shop:
            network = Network(shop)
            redis = Sentinel(shop, network.hosts)
            shop.open(redis)
            load = Load(shop)
            load.wait_for_progress()
            faults = Faults(network, redis, load)
            kinds = (
                faults.crash,
                faults.crash_with_a_lagging_replica,
                faults.isolation,
                faults.split_brain,
                faults.manual,
            )
            for fail_over in itertools.islice(itertools.cycle(kinds), FAILOVERS):
                fail_over()
                redis.heal()
            load.check()

    def test_a_promotion_outside_the_quorum_ends_in_recovery_mode(self) -> None:
        with new_shop() as shop:
            network = Network(shop)
            redis = Sentinel(shop, network.hosts)
            shop.open(redis)
            primary, current, lagging = redis.roles()
            tasks = {f"order-{it}": shop.submit("delivery", f"order-{it}") for it in range(10)}
            cancelled = shop.submit("delivery", "cancelled")
            for task in (*tasks.values(), cancelled):
                shop.wait_for(task, "signal")
            with network.partition(primary.host, lagging.host):
                for order, task in tasks.items():
                    shop.release(task, order)
                    shop.assert_paid(task, order)
                shop.cancel(cancelled)
                primary.kill()
                current.kill()
                redis.wait_for_primaries(outside=primary.host)
            redis.heal()
            self.assertTrue(lagging.is_primary)

            for order, task in tasks.items():
                shop.release(task, order)
            tasks["new"] = shop.submit("purchase", "new")
            shop.wait_for_recovery_mode()
            shop.wait_for(tasks["new"], "store")
            self.assertNotIn("new", shop.payments())
            shop.shell("standfast recovery finish --yes")
            for order, task in tasks.items():
                shop.assert_paid(task, order)
            shop.assert_cancelled(cancelled, "cancelled")
            shop.assert_intact()
