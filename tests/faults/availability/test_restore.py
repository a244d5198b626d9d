"""A store that goes back in time pays nothing twice and revives nothing."""

import json
import os
import shutil
import signal
import time
import unittest
from pathlib import Path

from installation import BINARY, Refused
from load import Load, purchase
from private_s3 import start_s3
from shop import IS_LONG, Shop, long_only, new_shop, plan, runbook
from shop_worker import DOCUMENT_CHARACTERS, UNANSWERED_CENTS
from topologies import Cluster, Sentinel, Single, eventually

from standfast import Client

RESTORE, REVIEW, FINISH = runbook("Restore a backup")
PAYMENTS, CANCELLATIONS = (100, 50) if IS_LONG else (4, 2)
TICK_SECONDS = 1


class LostWork:
    """Payments and cancellations after a backup. Half of their tasks are in the backup."""

    def __init__(self, shop: Shop) -> None:
        self._shop = shop
        self._paid = [f"paid-{it}" for it in range(PAYMENTS)]
        self._cancelled = [f"cancelled-{it}" for it in range(CANCELLATIONS)]
        self._purchases: list[str] = []
        with shop.managing_tokens():
            self._token = shop.issue_token("leaver")
        for order in self._paid[::2] + self._cancelled[::2]:
            last = shop.submit("delivery", order)
        shop.wait_for(last, "signal")
        schedule = {"every": f"{TICK_SECONDS}s", "function": "tick", "overlap": "allow"}
        shop.request("PUT", "/schedules/tick", schedule)

    def back_up_under_load(self, destination: str) -> None:
        load = Load(self._shop, [purchase] * (3 if IS_LONG else 1), pause=0.2)
        load.wait_for_progress()
        self._shop.shell(f"standfast backup {destination}")
        load.stop()
        for order in load.orders:
            self._shop.assert_paid(order.task, order.name)
            self._purchases.append(order.name)

    def perform(self) -> None:
        shop = self._shop
        for order, task in self._request_payments().items():
            shop.assert_paid(task, order)
        shop.assert_paid(shop.submit("purchase", "changed"), "changed")
        for order in self._cancelled:
            shop.cancel(shop.submit("delivery", order))
        with shop.managing_tokens():
            shop.revoke_tokens("leaver")
        shop.submit("purchase", "unanswered", cents=UNANSWERED_CENTS)
        eventually("the unanswered payment", lambda: "unanswered" in shop.payments())

    def recover(self) -> None:
        """Repeats the submissions and signals, but no cancellation or revocation."""
        shop, ledger = self._shop, self._shop.payments()
        tasks = self._request_payments() | {"new": shop.submit("purchase", "new")}
        shop.wait_for_recovery_mode()
        ticks = self._ticks()
        unanswered = shop.submit("purchase", "unanswered", cents=UNANSWERED_CENTS)
        shop.wait_for(tasks["new"], "store")
        eventually("the revocation", lambda: shop.rejects(self._token))
        recovery = json.loads(shop.shell("standfast recovery --json"))
        assert recovery["log_complete"], recovery
        logged = recovery["sent"] + recovery["uncertain"]
        assert [it["handler"] for it in recovery["uncertain"]] == ["pay"], recovery["uncertain"]
        assert recovery["uncertain"][0]["key"] in shop.shell(REVIEW)
        shop.wait_for_gauge("recovery_mode", 1)
        time.sleep(2 * TICK_SECONDS)
        assert self._ticks() == ticks, "a schedule ran in recovery mode"
        assert shop.payments() == ledger, "a payment was sent in recovery mode"

        shop.shell(FINISH)
        eventually("the schedule to resume", lambda: self._ticks() > ticks)
        shop.request("DELETE", "/schedules/tick")
        for order, task in tasks.items():
            shop.assert_paid(task, order)
        for order in self._cancelled:
            shop.assert_cancelled(shop.submit("delivery", order), order)
        changed = shop.submit("purchase", "changed", cents=501)
        assert "recovery dismiss" in shop.failure(f"standfast cancel {changed} --mode undo --yes")
        for order, task in {"unanswered": unanswered, "changed": changed}.items():
            shop.wait_for(task, "uncertain_effect")
            (key,) = (it["key"] for it in logged if it["task"] == task)
            assert f"Look up key {key} " in shop.shell(f"standfast explain {task}")
            assert key in shop.shell(f"standfast effects {task} --json")
            shop.resolve(task, order)
            shop.assert_paid(task, order)
        assert shop.payments().keys() == {*ledger, "new"}
        shop.assert_not_recovering()
        shop.assert_intact()
        print(f"{len(ledger)} payments and {CANCELLATIONS} cancellations survived")

    def _request_payments(self) -> dict[str, str]:
        tasks = {it: self._shop.submit("delivery", it) for it in self._paid}
        for order, task in tasks.items():
            self._shop.release(task, order)
        return tasks | {it: self._shop.submit("purchase", it) for it in self._purchases}

    def _ticks(self) -> int:
        return len(self._shop.tasks(label="schedule=tick"))


def back_up_and_restore(shop: Shop, destination: str = "backup") -> None:
    work = LostWork(shop)
    work.back_up_under_load(destination)
    work.perform()
    with shop.stopped():
        assert "--replace" in shop.failure(f"standfast restore {destination}")
        shop.shell(RESTORE, BACKUP=destination)
    work.recover()


class RestoreTest(unittest.TestCase):
    def test_redis(self) -> None:
        with new_shop() as shop:
            shop.open(Single(shop))
            back_up_and_restore(shop)

    def test_embedded_mode(self) -> None:
        with new_shop() as shop:
            shop.open_embedded()
            back_up_and_restore(shop)

    @long_only
    def test_sentinel(self) -> None:
        with new_shop() as shop:
            shop.open(Sentinel(shop))
            back_up_and_restore(shop)

    @long_only
    def test_cluster(self) -> None:
        with new_shop() as shop:
            shop.open(Cluster(shop))
            back_up_and_restore(shop)

    @long_only
    def test_s3(self) -> None:
        with new_shop() as shop:
            bucket = start_s3(shop)
            shop.environment["STANDFAST_BLOBS"] = f"{bucket}/blobs"
            shop.open(Single(shop))
            back_up_and_restore(shop, f"{bucket}/backup")


class OldFileTest(unittest.TestCase):
    def test_redis_while_the_services_run(self) -> None:
        with new_shop() as shop:
            redis, work = self.copy_redis_and_continue(shop)
            self.copy_back(shop, redis)
            work.recover()

    @long_only
    def test_redis_while_the_services_are_stopped(self) -> None:
        with new_shop() as shop:
            redis, work = self.copy_redis_and_continue(shop)
            with shop.stopped():
                self.copy_back(shop, redis)
            work.recover()

    @long_only
    def test_embedded_mode(self) -> None:
        with new_shop() as shop:
            file = shop.open_embedded() / "standfast.redb"
            work = LostWork(shop)
            with shop.stopped():
                shutil.copy(file, shop.folder / "old")
            shop.assert_not_recovering()
            work.perform()
            with shop.stopped():
                shutil.copy(shop.folder / "old", file)
            work.recover()

    def copy_redis_and_continue(self, shop: Shop) -> tuple[Single, LostWork]:
        redis = Single(shop)
        shop.open(redis)
        work = LostWork(shop)
        redis.node.kill()
        shutil.copytree(redis.node.folder, shop.folder / "old")
        redis.node.start()
        work.perform()
        shop.assert_not_recovering()
        return redis, work

    def copy_back(self, shop: Shop, redis: Single) -> None:
        redis.node.kill()
        shutil.rmtree(redis.node.folder)
        shutil.copytree(shop.folder / "old", redis.node.folder)
        redis.node.start()


def files(folder: Path) -> set[Path]:
    return {Path(parent, name) for parent, _, names in os.walk(folder) for name in names}


class UndoTest(unittest.TestCase):
    def test_an_undo_without_a_declared_effect_is_not_repeated(self) -> None:
        for handler in "trip", "delegated_trip", "continued_trip":
            with self.subTest(handler):
                self.undo_around_restores(handler)

    def undo_around_restores(self, handler: str) -> None:
        with new_shop() as shop:

            def undo(task: str) -> None:
                shop.request("POST", f"/tasks/{task}/stop", {"mode": "undo"})
                shop.wait_for(task, "cancelled")

            shop.open_embedded()
            tasks = {it: shop.submit(handler, it) for it in ("before", "lost", "after")}
            for task in tasks.values():
                shop.wait_for(task, "completed")
            undo(tasks["before"])
            shop.shell("standfast backup backup")
            undo(tasks["lost"])
            for _ in range(2):
                with shop.stopped():
                    shop.shell(RESTORE, BACKUP="backup")
                shop.shell(FINISH)
                shop.wait_for(tasks["lost"], "cancelled")
            undo(tasks["after"])
            expected = [f"{order}-{night}" for order in tasks for night in (1, 0)]
            self.assertEqual([it["room"] for it in shop.ledger("vacancy")], expected)
            self.assertNotIn("~undo", shop.shell("standfast recovery --json"))

    def test_a_recovery_cannot_finish_while_a_requested_refund_is_missing(self) -> None:
        with new_shop() as shop:
            shop.open_embedded()
            tasks = {it: shop.submit("rental", it) for it in ("refunded", "declined-old")}
            shop.shell("standfast backup backup")
            tasks["declined-new"] = shop.submit("rental", "declined-new")
            for order, task in tasks.items():
                shop.release(task, order)
                shop.wait_for(task, "completed")
                shop.request("POST", f"/tasks/{task}/stop", {"mode": "undo"})
                shop.wait_for(task, "cancelled" if order == "refunded" else "undo_failed")
            with shop.stopped():
                shop.shell(RESTORE, BACKUP="backup")
            error = shop.failure(FINISH)
            for order, task in tasks.items():
                self.assertEqual(task in error, order != "refunded", error)
            shop.shell(error[error.index("standfast recovery dismiss") :].splitlines()[0])
            shop.shell(FINISH)
            shop.assert_not_recovering()


class CopyTest(unittest.TestCase):
    def test_work_is_not_copied_until_it_has_reached_its_lost_payment(self) -> None:
        with new_shop() as shop:
            shop.open_embedded()
            task = shop.submit("delegated_rental", "order")

            def children() -> list[str]:
                steps = shop.get(f"/tasks/{task}/steps")["steps"]
                pages = (shop.get(f"/tasks/{task}/steps/{it['id']}/children") for it in steps[1:])
                return [it["id"] for page in pages for it in page["children"]]

            (child,) = eventually("the child task", children)
            shop.wait_for(child, "signal")
            shop.shell("standfast backup backup")
            shop.release(child, "order")
            shop.wait_for(task, "completed")
            with shop.stopped():
                shop.shell(RESTORE, BACKUP="backup")
            shop.shell(FINISH)
            keep = f"standfast rewind {task}/main --tasks keep --yes"
            for command in f"standfast fork {task}", keep:
                self.assertIn("the store has lost 1 of its effects", shop.failure(command))
            shop.release(child, "order")
            shop.wait_for(task, "completed")
            shop.wait_for(shop.request("POST", f"/tasks/{task}/forks", {})["id"], "completed")


class ImportTest(unittest.TestCase):
    def test_the_new_owner_has_the_tasks_and_keys_of_the_local_user(self) -> None:
        with new_shop() as dev, new_shop() as shop:
            data, order = dev.open_embedded(), plan("purchase", "order")
            with Client.local(data) as local:
                task = local.start_plan(order).id
            dev.assert_paid(task, "order")
            for process in dev.workers + dev.apis:
                process.stop(signal.SIGTERM)
            redis = Single(shop)
            shop.shell(f"standfast import {data} --owner service:shop", **redis.variables)
            token = shop.shell(
                "standfast token create --role publisher --principal service:shop",
                **redis.variables,
            )
            shop.open(redis)
            listed = shop.request("GET", "/tasks", token=token)["tasks"]
            self.assertEqual([it["id"] for it in listed], [task])
            with Client(shop.environment["STANDFAST_URL"], token=token) as client:
                self.assertEqual(client.start_plan(order).id, task)
            shop.assert_not_recovering()
            shop.assert_intact()


class LostBlobTest(unittest.TestCase):
    def test_a_function_is_blocked_and_names_the_blob(self) -> None:
        with new_shop() as shop:
            blobs = shop.open_embedded() / "blobs"
            task = shop.submit("filing", "order")
            shop.wait_for(task, "signal")
            with shop.stopped():
                (blob,) = files(blobs / task)
                blob.unlink()
            shop.release(task, "order")
            shop.wait_for(task, "blocked")
            self.assertIn(blob.name, shop.cli("explain", task))


class BackupTest(unittest.TestCase):
    def test_a_repeated_and_interrupted_backup_replaces_a_lost_redis_and_its_blobs(self) -> None:
        with new_shop() as shop:
            redis, documents = Single(shop), {}
            shop.open(redis)
            for order in ("first", "second"):
                documents[order] = shop.submit("document", order)
                shop.wait_for(documents[order], "completed")
                shop.shell("standfast backup backup")
            self.check_that_damage_is_named(shop)
            self.interrupt_a_backup(shop)

            redis.node.kill()
            shutil.rmtree(redis.node.folder / "appendonlydir")
            redis.node.start()
            self.check_that_data_loss_is_named(shop)

            with shop.stopped():
                shutil.rmtree(shop.folder / "blobs")
                shop.shell(RESTORE, BACKUP="backup")
            for order, task in documents.items():
                self.assertTrue(shop.result(task) == order.ljust(DOCUMENT_CHARACTERS, "."), order)
            self.assertFalse(shop.get("/recovery")["log_complete"])
            self.assertIn("--without-log", shop.failure("standfast recovery finish --yes"))
            shop.shell("standfast recovery finish --yes --without-log")
            shop.assert_paid(shop.submit("purchase", "new"), "new")
            shop.shell("standfast backup backup; standfast backup backup --verify")
            shop.assert_intact()

    def check_that_damage_is_named(self, shop: Shop) -> None:
        marker = shop.folder / "backup/standfast-backup"  # It has none of the data.
        for file in sorted(files(marker.parent) - {marker}):
            # Nothing records the name of the manifest itself.
            name = "manifests" if file.parent.name == "manifests" else file.name
            content = file.read_bytes()
            damaged = bytearray(content)
            damaged[len(content) // 2] ^= 0x80
            file.write_bytes(damaged)
            self.assertIn(name, shop.failure("standfast backup backup --verify"))
            file.unlink()
            self.assertIn(name, shop.failure("standfast backup backup --verify"))
            file.write_bytes(content)

    def interrupt_a_backup(self, shop: Shop) -> None:
        """Kills a backup as soon as it has created a file."""
        for attempt in range(5):  # On a busy machine, the backup can finish first.
            shop.wait_for(shop.submit("document", f"later-{attempt}"), "completed")
            before = files(shop.folder / "backup")
            backup = shop.spawn("backup", [BINARY.resolve(), "backup", "backup"])
            while backup.child.poll() is None and files(shop.folder / "backup") <= before:
                time.sleep(0.001)
            if backup.stop() == -signal.SIGKILL:
                return
        self.fail(f"no backup was interrupted: {backup.log.read_text()}")

    def check_that_data_loss_is_named(self, shop: Shop) -> None:
        def names_it(path: str) -> bool:
            try:
                shop.apis[0].http("GET", path, headers={"Authorization": f"Bearer {shop.token}"})
            except Refused as refusal:
                self.assertEqual(refusal.status, 503, refusal)
                return "data loss" in str(refusal)
            return False

        eventually("a request to report data loss", lambda: names_it("/v1/tasks"))
        eventually("/readyz to report data loss", lambda: names_it("/readyz"))
        shop.wait_for_gauge("store_data_lost", 1)
        # A scheduled backup must not replace the good one with an empty store.
        shop.failure("standfast backup backup")
