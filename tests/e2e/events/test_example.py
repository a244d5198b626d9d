"""Runs the commands in the README of `examples/orders`."""

import re
import sys
from pathlib import Path

from installation import ROOT, Installation

from harness import until

EXAMPLE = ROOT / "examples/orders"


def test_pika_services_drive_an_order_from_placed_to_shipped(tmp_path: Path) -> None:
    readme = (EXAMPLE / "README.md").read_text()
    with Installation(tmp_path) as site:
        site.environment["SHOP_EXCHANGE"] = site.exchange
        site.queues |= {"shop.payments", "shop.warehouse", "trigger.placed", "trigger.paid"}
        worker, *programs = re.findall(r"^python (\S+)$", readme, re.M)
        site.start(app=EXAMPLE / worker)
        services = [site.spawn(it, [sys.executable, EXAMPLE / it]) for it in programs]
        until("the services", lambda: all("Waiting" in it.log.read_text() for it in services))
        for command, file in re.findall(r"^standfast (.* --file) (\S+)$", readme, re.M):
            site.cli(*command.split(), EXAMPLE / file, "--exchange", site.exchange)

        [arguments] = re.findall(r"^python shop.py (.*)$", readme, re.M)
        output = site.run(sys.executable, EXAMPLE / "shop.py", *arguments.split())
        assert f"```text\n{output}\n```" in readme

        site.spawn("shop", [sys.executable, EXAMPLE / "shop.py", *arguments.split()])
        until("the repeated order and payment", lambda: site.handled("known") == 2)
        assert [(it["goal"], it["state"]) for it in site.tasks()] == [
            ("Fulfil order 17", "completed")
        ]
