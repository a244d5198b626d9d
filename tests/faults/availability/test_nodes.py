"""With a quorum, work continues while any one of three hosts is down."""

import unittest

from load import Load
from network import Host
from shop import IS_LONG, Shop, long_only, new_shop, runbook
from topologies import LOOPBACK, Cluster, Node, Sentinel, Topology

DEMOTE, CATCH_UP, DEMOTE_IN_CLUSTER = runbook("Patch a Redis node")


def start_load(shop: Shop, redis: Topology) -> Load:
    shop.open(redis)
    load = Load(shop)
    load.wait_for_progress()
    return load


def lose(host: Host, redis: Topology, load: Load) -> None:
    with load.fault(f"kill host {host.name}"):
        redis.kill(host)
        redis.wait_for_primaries(outside=host)


def patch(node: Node, shop: Shop, load: Load) -> None:
    assert not node.is_primary
    node.kill()
    load.wait_for_progress()
    node.start()
    shop.shell(CATCH_UP, NODE=node.url)


class NodesTest(unittest.TestCase):
    def test_sentinel_survives_patching_and_then_the_loss_of_its_primary(self) -> None:
        with new_shop() as shop:
            redis = Sentinel(shop)
            load = start_load(shop, redis)
            for node in redis.nodes if IS_LONG else redis.nodes[:1]:
                with load.fault(f"demote {node.address}"):
                    shop.shell(DEMOTE, NODE=node.url, SENTINEL=redis.sentinels[-1].url)
                patch(node, shop, load)
                redis.heal()
            lose(redis.roles()[0].host, redis, load)
            load.check()
            shop.wait_for_gauge("store_replicas_missing", 1)
            shop.wait_for_gauge("store_unreplicated", 0)

    @long_only
    def test_sentinel_survives_the_loss_of_each_host(self) -> None:
        with new_shop() as shop:
            redis = Sentinel(shop)
            load = start_load(shop, redis)
            for node in reversed(redis.roles()):
                redis.heal()
                lose(node.host, redis, load)
            load.check()

    @long_only
    def test_a_cluster_survives_the_loss_of_each_host(self) -> None:
        with new_shop() as shop:
            redis = Cluster(shop)
            load = start_load(shop, redis)
            for host in LOOPBACK:
                redis.heal()
                with load.fault("rebalance"):
                    redis.rebalance()
                lose(host, redis, load)
            load.check()

    @long_only
    def test_a_cluster_survives_patching(self) -> None:
        with new_shop() as shop:
            redis = Cluster(shop)
            load = start_load(shop, redis)
            for shard in range(len(redis.shards)):
                primary, replica, _ = redis.roles(shard)
                with load.fault(f"demote {primary.address}"):
                    shop.shell(DEMOTE_IN_CLUSTER, NODE=primary.url, REPLICA=replica.url)
                patch(primary, shop, load)
                redis.heal()
            load.check()
