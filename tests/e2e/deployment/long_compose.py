"""Runs the services of compose.yaml as local processes, on the pinned Redis and RabbitMQ.

Only host names, ports and paths are replaced.
"""

import json
import os
import signal
import socket
import subprocess
import tempfile
import time
import unittest
from contextlib import suppress
from pathlib import Path

from resolved import PROCESSES, SERVICES, command_line

BINARY = Path(os.environ["STANDFAST_TEST_BINARY"])
# RabbitMQ starts slowly on a busy machine.
START_SECONDS_MAX = 120


def free_port() -> str:
    with socket.create_server(("127.0.0.1", 0)) as listener:
        return str(listener.getsockname()[1])


class PinnedServersTest(unittest.TestCase):
    def setUp(self) -> None:
        self.folder = Path(self.enterContext(tempfile.TemporaryDirectory()))
        self.ports = {name: free_port() for name in ("redis", "amqp", "api")}
        self.base = {"PATH": f"{BINARY.parent}:{os.environ['PATH']}", "HOME": str(self.folder)}
        self.base["LANG"] = "C.UTF-8"

    def test_a_task_completes_on_both_queues(self) -> None:
        self.start_redis()
        self.start_rabbitmq()
        (self.folder / "setup").mkdir()
        self.assertEqual(self.start_service("setup").wait(), 0)
        for name in PROCESSES:
            admin = f"127.0.0.1:{free_port()}"
            process = self.start_service(name, STANDFAST_ADMIN_ADDR=admin)
            check = SERVICES[name]["healthcheck"]["test"][1:]
            self.wait_for([part.replace("127.0.0.1:9090", admin) for part in check], process)

        echo = {"uses": "exec", "with": {"command": ["echo", "sent"]}}
        send = {"id": "b", "needs": ["a"], "queue": "research", "effect": {"class": "irreversible"}}
        plan = {"kind": "smoke", "steps": [{"id": "a", **echo}, {**send, **echo}]}
        token = (self.folder / "setup/admin.token").read_text().strip()
        url = f"http://127.0.0.1:{self.ports['api']}"
        subprocess.run(
            ["standfast", "submit", "-", "--wait", "--url", url],
            input=json.dumps(plan).encode(),
            env={**self.base, "STANDFAST_TOKEN": token},
            check=True,
            timeout=START_SECONDS_MAX,
        )

    def start_redis(self) -> None:
        self.expect_version("redis", ["redis-server", "--version"])
        port = self.ports["redis"]
        command = [*SERVICES["redis"]["command"], "--bind", "127.0.0.1", "--port", port]
        self.wait_for(["redis-cli", "-p", port, "ping"], self.start("redis", command, {}))

    def start_rabbitmq(self) -> None:
        (self.folder / "plugins").write_text("[].")
        config = f"listeners.tcp.local = 127.0.0.1:{self.ports['amqp']}\n"
        (self.folder / "rabbitmq.conf").write_text(
            config + "distribution.listener.interface = 127.0.0.1\n"
        )
        # A private name server, so that no process outlives the test.
        self.base |= {"ERL_EPMD_ADDRESS": "127.0.0.1", "ERL_EPMD_PORT": free_port()}
        self.wait_for(["epmd", "-names"], self.start("epmd", ["epmd"], {}))
        self.base |= {
            "RABBITMQ_NODENAME": "compose@localhost",
            "RABBITMQ_DIST_PORT": free_port(),
            "RABBITMQ_CONF_ENV_FILE": os.devnull,
            "RABBITMQ_CONFIG_FILE": str(self.folder / "rabbitmq.conf"),
            "RABBITMQ_ENABLED_PLUGINS_FILE": str(self.folder / "plugins"),
            "RABBITMQ_MNESIA_BASE": str(self.folder / "rabbitmq"),
            "RABBITMQ_LOG_BASE": str(self.folder),
        }
        # The server and an early health check would race to create it.
        (self.folder / ".erlang.cookie").touch(0o600)
        (self.folder / ".erlang.cookie").write_text(os.urandom(16).hex())
        service = SERVICES["rabbitmq"]
        process = self.start("rabbitmq", ["rabbitmq-server"], service["environment"])
        self.wait_for([*service["healthcheck"]["test"][1:], "--address", "127.0.0.1"], process)
        self.expect_version("rabbitmq", ["rabbitmq-diagnostics", "server_version"])

    def expect_version(self, name: str, command: list[str]) -> None:
        output = subprocess.check_output(command, env=self.base, text=True)
        self.assertIn(SERVICES[name]["image"].split(":")[1] + ".", output)

    def start_service(self, name: str, **overrides: str) -> subprocess.Popen[bytes]:
        env = {key: self.localize(value) for key, value in SERVICES[name]["environment"].items()}
        return self.start(name, list(map(self.localize, command_line(name))), env | overrides)

    def localize(self, text: str) -> str:
        hosts = {"redis": "redis:6379", "amqp": "rabbitmq:5672", "api": "0.0.0.0:8080"}
        for name, address in hosts.items():
            text = text.replace(address, f"127.0.0.1:{self.ports[name]}")
        return text.replace("/var/lib/standfast", str(self.folder))

    def start(self, name: str, command: list[str], env: dict[str, str]) -> subprocess.Popen[bytes]:
        with (self.folder / f"{name}.out").open("w") as log:
            process = subprocess.Popen(
                command,
                cwd=self.folder,
                env=self.base | env,
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
                start_new_session=True,
            )
        self.addCleanup(kill_group, process)
        return process

    def wait_for(self, check: list[str], process: subprocess.Popen[bytes]) -> None:
        deadline = time.monotonic() + START_SECONDS_MAX
        while subprocess.run(check, env=self.base, capture_output=True).returncode:
            if process.poll() is not None or time.monotonic() > deadline:
                logs = "".join(path.read_text() for path in self.folder.glob("*.out"))
                self.fail(f"{check} never passed:\n{logs}")
            time.sleep(0.2)


def kill_group(process: subprocess.Popen[bytes]) -> None:
    with suppress(ProcessLookupError):
        os.killpg(process.pid, signal.SIGKILL)
    process.wait()
