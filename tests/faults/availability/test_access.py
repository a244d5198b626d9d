"""The restricted users in the runbook are sufficient."""

import json
import unittest

from shop import Shop, long_only, new_shop, runbook
from topologies import Cluster, Sentinel, Topology

DATA_USER, SENTINEL_USER = runbook("Restrict the Redis user")


def restrict(shop: Shop, redis: Topology) -> None:
    for node in redis.nodes:
        shop.shell(DATA_USER, NODE=node.url, PASSWORD="data-secret")
        if node.command("COMMAND", "INFO", "WAITAOF"):
            node.command("ACL", "SETUSER", "standfast", "+waitaof")
    for node in redis.sentinels:
        shop.shell(SENTINEL_USER, SENTINEL=node.url, SENTINEL_PASSWORD="sentinel-secret")
    url = redis.variables["STANDFAST_REDIS"].replace("://", "://standfast:data-secret@")
    if redis.sentinels:
        url += "?sentinel_username=sentinel-user&sentinel_password=sentinel-secret"
    redis.variables["STANDFAST_REDIS"] = url


class AccessTest(unittest.TestCase):
    def test_restricted_users_pay_back_up_and_restore_through_sentinel(self) -> None:
        with new_shop() as shop:
            self.check(shop, Sentinel(shop))

    @long_only
    def test_the_restricted_user_pays_backs_up_and_restores_on_a_cluster(self) -> None:
        with new_shop() as shop:
            self.check(shop, Cluster(shop))

    def check(self, shop: Shop, redis: Topology) -> None:
        restrict(shop, redis)
        shop.open(redis)
        task = shop.submit("purchase", "order")
        shop.assert_paid(task, "order")
        self.assertIn("user=standfast", redis.roles()[0].command("CLIENT", "LIST"))
        shop.shell("standfast doctor; standfast backup backup")
        with shop.stopped():
            shop.shell("standfast restore backup --replace")
        shop.assert_paid(task, "order")
        for node in redis.nodes:
            denied = {it["object"] for it in json.loads(node.command("--json", "ACL", "LOG"))}
            # The Redis client announces its version, and ignores a refusal.
            self.assertEqual(denied - {"client|setinfo"}, set())
