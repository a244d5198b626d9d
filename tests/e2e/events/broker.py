"""A RabbitMQ client, and a private node for the tests that kill it."""

import json
import os
import signal
import socket
import subprocess
import uuid
from contextlib import suppress
from pathlib import Path
from typing import Any

import pika
from pika.adapters.utils.connection_workflow import AMQPConnectorException
from pika.exceptions import AMQPError

from harness import until

SHARED_URL = os.environ.get("STANDFAST_TEST_AMQP", "amqp://guest:guest@127.0.0.1:5672/%2f")
BROKER_ERRORS = (AMQPError, AMQPConnectorException, OSError)
#: A node starts in about five seconds, but takes over ten times as long on a saturated machine.
START_SECONDS = 150
SCRIPT_FOLDERS = (
    "/usr/lib/rabbitmq/bin",
    "/opt/rabbitmq/sbin",
    "/usr/local/sbin",
    "/usr/local/opt/rabbitmq/sbin",
)
PORTS = range(20_000, 25_000)


def reserve_port() -> int:
    """Returns a port that stays free while its server is down, as `support/ports.rs` does."""
    for offset in range(len(PORTS)):
        address = ("127.0.0.1", PORTS[(os.getpid() + offset) % len(PORTS)])
        with suppress(OSError), socket.socket(type=socket.SOCK_DGRAM) as lock:
            lock.bind(address)
            socket.create_server(address).close()
            lock.detach()
            return address[1]
    raise AssertionError("all test ports are in use")


class Bus:
    """One thread's connection. It reconnects on the next use after a failure."""

    def __init__(self, url: str) -> None:
        self._parameters = pika.URLParameters(url)
        self._parameters.heartbeat = 0  # A blocking connection sends none while the test waits.
        self._channel: Any = None

    @property
    def channel(self) -> Any:
        if not (self._channel and self._channel.is_open):
            self.close()
            self._channel = pika.BlockingConnection(self._parameters).channel()
            self._channel.confirm_delivery()
        return self._channel

    def publish(self, exchange: str, routing_key: str, body: Any, **properties: Any) -> None:
        """Returns once RabbitMQ has confirmed the message."""
        properties = {"message_id": uuid.uuid4().hex, "delivery_mode": 2, **properties}
        data = body if isinstance(body, bytes) else json.dumps(body).encode()
        self.channel.basic_publish(
            exchange, routing_key, data, pika.BasicProperties(**properties), mandatory=True
        )

    def receive(self, queue: str) -> Any:
        return json.loads(
            until(f"a message in {queue}", lambda: self.channel.basic_get(queue, auto_ack=True)[2])
        )

    def ready(self, queue: str) -> int:
        return self.channel.queue_declare(queue, passive=True).method.message_count

    def consumers(self, queue: str) -> int:
        return self.channel.queue_declare(queue, passive=True).method.consumer_count

    def close(self) -> None:
        if self._channel:
            with suppress(*BROKER_ERRORS):
                self._channel.connection.close()


class PrivateRabbit:
    """A node with the settings of `support/private_rabbit.rs`."""

    def __init__(self, folder: Path) -> None:
        self._folder, port = folder, reserve_port()
        self._script: subprocess.Popen[bytes] | None = None
        self.url = f"amqp://guest:guest@127.0.0.1:{port}/%2f"
        (folder / "rabbitmq.conf").write_text(
            f"listeners.tcp.local = 127.0.0.1:{port}\ndisk_free_limit.absolute = 1MB\n"
        )
        (folder / "environment.conf").touch()
        (folder / "advanced.config").write_text("[].")
        (folder / "enabled_plugins").write_text("[].")
        settings = {
            "HOME": folder,
            "RABBITMQ_NODENAME": f"standfast-test-{port}@localhost",
            "RABBITMQ_NODE_PORT": port,
            "RABBITMQ_DIST_PORT": reserve_port(),
            "RABBITMQ_MNESIA_BASE": folder / "mnesia",
            "RABBITMQ_LOG_BASE": folder / "log",
            "RABBITMQ_PID_FILE": folder / "pid",
            "RABBITMQ_CONF_ENV_FILE": folder / "environment.conf",
            "RABBITMQ_CONFIG_FILE": folder / "rabbitmq.conf",
            "RABBITMQ_ADVANCED_CONFIG_FILE": folder / "advanced.config",
            "RABBITMQ_ENABLED_PLUGINS_FILE": folder / "enabled_plugins",
            "RABBITMQ_GENERATED_CONFIG_DIR": folder / "generated",
            # Erlang schedulers that spin or are pinned to a core start slowly on a busy machine.
            "RABBITMQ_SERVER_ADDITIONAL_ERL_ARGS": "+S 1:1 +sbwt none +sbwtdcpu none +sbwtdio none "
            "-kernel inet_dist_use_interface {127,0,0,1}",
            "RABBITMQ_SCHEDULER_BIND_TYPE": "u",
            "ERL_EPMD_ADDRESS": "127.0.0.1",
            "ERL_CRASH_DUMP": folder / "crash.dump",
        }
        self._environment = os.environ | {name: str(value) for name, value in settings.items()}

    def start(self) -> None:
        folders = filter(None, [os.environ.get("STANDFAST_TEST_RABBITMQ_BIN"), *SCRIPT_FOLDERS])
        program = next(
            (it for folder in folders for it in Path(folder).glob("rabbitmq-server")), None
        )
        assert program, "install RabbitMQ, or set STANDFAST_TEST_RABBITMQ_BIN"
        output = self._folder / "output"
        with output.open("w") as log:
            script = self._script = subprocess.Popen(
                [program], env=self._environment, stdin=subprocess.DEVNULL, stdout=log, stderr=log
            )

        def accepts_clients() -> bool:
            assert script.poll() is None, output.read_text()
            with suppress(*BROKER_ERRORS), pika.BlockingConnection(pika.URLParameters(self.url)):
                return True
            return False

        until("RabbitMQ to start", accepts_clients, START_SECONDS)

    def has_saved_queues(self) -> bool:
        """RabbitMQ 3.10 registers a new quorum queue on disk later. A kill in between breaks it."""
        (registry,) = self._folder.glob("mnesia/*/quorum/*/names.dets")
        saved = registry.read_bytes()
        return all(it.name.encode() in saved for it in registry.parent.iterdir() if it.is_dir())

    def kill(self) -> None:
        if self._script and self._script.poll() is None:
            file = self._folder / "pid"
            pid = until("the node's process ID", lambda: file.exists() and file.read_text())
            os.kill(int(pid), signal.SIGKILL)
            self._script.wait()
            file.unlink(missing_ok=True)
