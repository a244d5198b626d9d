"""The processes of one benchmark run: private databases, a RabbitMQ virtual host and the system."""

import os
import shutil
import signal
import socket
import subprocess
import tempfile
import time
from contextlib import ExitStack, suppress
from pathlib import Path

STARTUP_SECONDS = 60
JOB_SECONDS = 300
KEY_BYTES = """
local bytes = 0
for _, key in ipairs(redis.call('KEYS', '*')) do
    bytes = bytes + redis.call('MEMORY', 'USAGE', key, 'SAMPLES', 0)
end
return bytes
"""


def free_port() -> int:
    with socket.create_server(("127.0.0.1", 0)) as listener:
        return int(listener.getsockname()[1])


def rabbitmqctl(*arguments: str) -> str:
    return subprocess.check_output(["rabbitmqctl", "--silent", *arguments], text=True)


def kill(process: subprocess.Popen[bytes]) -> None:
    with suppress(ProcessLookupError):
        os.killpg(process.pid, signal.SIGKILL)
    process.wait()


class Servers(ExitStack):
    """Starts processes on loopback, and removes them and their data on exit."""

    def __init__(self, log: Path) -> None:
        super().__init__()
        self._log = self.enter_context(log.open("w"))
        self._data = Path(self.enter_context(tempfile.TemporaryDirectory()))
        self._vhost = f"standfast-bench-{os.getpid()}"
        self._env = {k: v for k, v in os.environ.items() if not k.startswith("STANDFAST_")}
        self._worker_env: dict[str, str] = {}
        self._pids: dict[str, int] = {}

    def start(self, name: str, *command: str | Path) -> None:
        process = subprocess.Popen(
            command,
            cwd=self._data,
            env=self._env | (self._worker_env if name == "worker" else {}),
            stdout=self._log,
            stderr=self._log,
            start_new_session=True,
        )
        self._pids[name] = process.pid
        self.callback(kill, process)

    def output(self, *command: str | Path) -> str:
        try:
            return subprocess.check_output(
                command, env=self._env, stderr=self._log, text=True, timeout=JOB_SECONDS
            ).strip()
        except subprocess.SubprocessError as error:
            raise SystemExit(f"{error}\nsee {self._log.name}") from error

    def start_redis(self, sync: str = "everysec") -> None:
        port = free_port()
        options = ["--bind", "127.0.0.1", "--port", str(port), "--appendonly", "yes", "--save", ""]
        self.start("redis", "redis-server", *options, "--appendfsync", sync)
        self._env["STANDFAST_REDIS"] = f"redis://127.0.0.1:{port}"
        self._env["STANDFAST_ACCEPT_RELAXED_DURABILITY"] = "true"
        self._wait_for(port)

    def start_redis_and_vhost(self, sync: str = "everysec") -> None:
        self.start_redis(sync)
        rabbitmqctl("add_vhost", self._vhost)
        self.callback(rabbitmqctl, "delete_vhost", self._vhost)
        rabbitmqctl("set_permissions", "-p", self._vhost, "guest", ".*", ".*", ".*")
        broker = os.environ.get("RABBITMQ_NODE_PORT", "5672")
        self._env["STANDFAST_AMQP"] = f"amqp://guest:guest@127.0.0.1:{broker}/{self._vhost}"

    def start_standfast(self, binary: Path, scheduler: bool = True) -> None:
        port = free_port()
        self._env["STANDFAST_BLOBS"] = (self._data / "blobs").as_uri()
        token = self._create_tokens(binary)
        self.start("api", binary, "api", "--listen", f"127.0.0.1:{port}")
        if scheduler:
            self.start("scheduler", binary, "scheduler")
        self._env |= {"STANDFAST_TOKEN": token, "STANDFAST_URL": f"http://127.0.0.1:{port}"}
        self._wait_for(port)

    def start_dev(self, binary: Path) -> None:
        port = free_port()
        self._env["STANDFAST_DATA"] = str(self._data / "dev")
        token = self._create_tokens(binary)
        self.start("api", binary, "dev", "--listen", f"127.0.0.1:{port}")
        self._env |= {"STANDFAST_TOKEN": token, "STANDFAST_URL": f"http://127.0.0.1:{port}"}
        self._wait_for(port)

    def start_postgres(self) -> None:
        """Starts a private cluster. Like the Redis above, it flushes commits in the background."""
        # Debian keeps the server's programs outside PATH.
        packaged = Path("/usr/lib/postgresql").glob("*/bin/initdb")
        initdb = shutil.which("initdb") or max(packaged, default=None)
        if initdb is None:
            raise SystemExit("DBOS needs PostgreSQL: install it and add `initdb` to PATH")
        data, port = self.enter_context(tempfile.TemporaryDirectory()), free_port()
        user = "nobody" if os.getuid() == 0 else None  # PostgreSQL does not run as root.
        if user:
            shutil.chown(data, user)

        def control(*arguments: str) -> None:
            command = [str(Path(initdb).with_name("pg_ctl")), "-D", data, *arguments]
            log = self._log
            subprocess.run(command, cwd=data, user=user, stdout=log, stderr=log, check=True)

        control("init", "-o", "--username bench --auth trust --encoding UTF8 --no-sync")
        control("start", "-o", f"-h 127.0.0.1 -p {port} -k '' -c synchronous_commit=off")
        self.callback(control, "stop", "--mode", "immediate")
        self._env["BENCH_POSTGRES"] = f"postgresql://bench@127.0.0.1:{port}/postgres"

    def start_restate(self, binary: Path) -> None:
        node, ingress, admin, service = (free_port() for _ in range(4))
        config = self._data / "restate.toml"
        config.write_text(
            'bind-ip = "127.0.0.1"\nlisten-mode = "tcp"\ndisable-telemetry = true\n'
            f"default-num-partitions = 4\nbind-port = {node}\n"
            f"ingress.bind-port = {ingress}\nadmin.bind-port = {admin}\n"
        )
        self._env |= {"BENCH_PORTS": f"{ingress},{admin},{service}", "RESTATE_LOGGING": "ERROR"}
        self.start("restate", binary, "--config-file", config)
        self._wait_for(ingress)

    def kill(self, name: str) -> None:
        os.killpg(self._pids.pop(name), signal.SIGKILL)

    def cpu_seconds(self) -> float:
        """Returns the CPU time that the started processes have used. Needs Linux."""
        stats = [Path(f"/proc/{pid}/stat").read_text() for pid in self._pids.values()]
        ticks = sum(int(it) for stat in stats for it in stat.rpartition(")")[2].split()[11:13])
        return ticks / os.sysconf("SC_CLK_TCK")

    def redis_commands(self) -> int:
        stats = self.output("redis-cli", "-u", self._env["STANDFAST_REDIS"], "INFO", "stats")
        return int(stats.split("total_commands_processed:")[1].split()[0])

    def resident_mib(self, name: str) -> int:
        return int(self.output("ps", "-o", "rss=", "-p", str(self._pids[name]))) // 1024

    def peak_mib(self, name: str) -> int:
        """Returns the highest resident memory of a process so far. Needs Linux."""
        status = Path(f"/proc/{self._pids[name]}/status").read_text()
        return int(status.split("VmHWM:")[1].split()[0]) // 1024

    def stored_bytes(self) -> int:
        """Returns the memory of Redis's keys plus the disk usage of blobs or the data directory."""
        files = [*self._data.glob("blobs/**/*"), *self._data.glob("dev/**/*")]
        size = sum(file.stat().st_blocks * 512 for file in files if file.is_file())
        if url := self._env.get("STANDFAST_REDIS"):
            size += int(self.output("redis-cli", "-u", url, "EVAL", KEY_BYTES, "0"))
        return size

    def _create_tokens(self, binary: Path) -> str:
        """Returns the client's token. The worker gets its own, since approvers cannot run steps."""
        create = (binary, "token", "create", "--role=admin")
        self._worker_env["STANDFAST_TOKEN"] = self.output(*create, "--principal=service:worker")
        return self.output(*create, "--principal=user:bench")

    def _wait_for(self, port: int) -> None:
        deadline = time.monotonic() + STARTUP_SECONDS
        while time.monotonic() < deadline:
            with suppress(OSError), socket.create_connection(("127.0.0.1", port)):
                return
            time.sleep(0.1)
        raise SystemExit(f"a server did not start; see {self._log.name}")
