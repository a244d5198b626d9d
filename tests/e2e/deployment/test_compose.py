"""Checks compose.yaml and the Dockerfile for mistakes that only a Docker engine would reveal."""

import os
import re
import subprocess
import tempfile
import unittest
from pathlib import Path
from urllib.parse import unquote, urlsplit

from resolved import PROCESSES, ROOT, SERVICES, command_line

# Change these only after long_compose.py has passed on the new versions.
TESTED_IMAGES = {"redis": "redis:8.8", "rabbitmq": "rabbitmq:4.2"}


class ComposeTest(unittest.TestCase):
    def test_one_service_builds_the_image_and_the_others_wait_for_it(self) -> None:
        self.assertEqual([name for name in SERVICES if "build" in SERVICES[name]], ["setup"])
        users = [name for name in SERVICES if SERVICES[name]["image"] == SERVICES["setup"]["image"]]
        self.assertCountEqual(users, ["setup", *PROCESSES])
        for name in PROCESSES:
            self.assertEqual(SERVICES[name].get("pull_policy"), "never", name)
            self.assertIn("setup", SERVICES[name]["depends_on"], name)

    def test_the_rabbitmq_health_check_does_not_run_as_root(self) -> None:
        self.assertEqual(SERVICES["rabbitmq"].get("user"), "rabbitmq")

    def test_redis_has_a_memory_limit_and_evicts_nothing(self) -> None:
        command = " ".join(SERVICES["redis"]["command"])
        self.assertRegex(command, r"--maxmemory [1-9]\w+ --maxmemory-policy noeviction")

    def test_any_password_reaches_the_processes_in_a_valid_url(self) -> None:
        password = SERVICES["rabbitmq"]["environment"]["RABBITMQ_DEFAULT_PASS"]
        self.assertIn("/", password)
        with tempfile.TemporaryDirectory() as folder:
            spy = Path(folder, "standfast")
            spy.write_text('#!/bin/sh\nprintf "%s\\n" "$STANDFAST_AMQP" "$@"\n')
            spy.chmod(0o755)
            for name in PROCESSES:
                env = {**SERVICES[name]["environment"], "PATH": f"{folder}:{os.environ['PATH']}"}
                output = subprocess.check_output(command_line(name), env=env, text=True)
                address, *arguments = output.splitlines()
                url = urlsplit(address)
                self.assertEqual((url.hostname, url.port, url.path), ("rabbitmq", 5672, "/%2f"))
                self.assertEqual(unquote(url.password or ""), password)
                self.assertEqual(arguments, SERVICES[name]["command"])

    def test_the_image_has_a_numeric_user_that_owns_its_directories(self) -> None:
        text = (ROOT / "Dockerfile").read_text()
        self.assertEqual(re.findall(r"^USER (.*)", text, re.MULTILINE), ["10001:10001"])
        self.assertRegex(text, r"useradd .*--uid 10001 --gid 10001 ")

    def test_the_pinned_servers_are_the_tested_ones(self) -> None:
        self.assertEqual({name: SERVICES[name]["image"] for name in TESTED_IMAGES}, TESTED_IMAGES)
