"""Runs the examples of one page in a temporary directory, against its own `standfast dev`."""

import os
import re
import signal
import subprocess
import sys
import tempfile
import threading
from contextlib import ExitStack, suppress
from pathlib import Path
from typing import IO

from blocks import Command, File, PageError, missing_line

HERE = Path(__file__).resolve().parent
ROOT = HERE.parents[2]
BINARY = Path(os.environ.get("STANDFAST_TEST_BINARY", ROOT / "target/debug/standfast")).resolve()
# Only ends a command that hangs. It is generous so that a busy machine does not fail a page.
TIMEOUT_SECONDS = 90
START_SERVER = re.compile(r"standfast dev(?: -- python (?P<script>\S+))?\n")
DOCUMENTED_URL = "http://127.0.0.1:8080"


def run_page(blocks: list[File | Command]) -> None:
    """Starts the server where the page says `standfast dev`, or else before the first block."""
    with tempfile.TemporaryDirectory(prefix="standfast-docs-") as folder, ExitStack() as cleanup:
        terminal = Terminal(Path(folder), cleanup)
        terminal.run(Command(0, "prepare_directory"))
        if not any(START_SERVER.fullmatch(block.text) for block in blocks):
            terminal.start_server()
        for block in blocks:
            if isinstance(block, File):
                Path(folder, block.name).write_text(terminal.localize(block.text), "utf-8")
            elif start := START_SERVER.fullmatch(block.text):
                terminal.start_server(start["script"], block.expected)
            else:
                terminal.run(block)


class Terminal:
    """A shell whose variables and background jobs last until the end of the page."""

    def __init__(self, folder: Path, cleanup: ExitStack) -> None:
        self.folder = folder
        self.cleanup = cleanup
        self.url: str | None = None

    def localize(self, text: str) -> str:
        if self.url:
            return text.replace(DOCUMENTED_URL, self.url)
        if DOCUMENTED_URL in text:
            raise PageError(f"{DOCUMENTED_URL} is used before `standfast dev`")
        return text

    def start_server(self, script: str | None = None, expected: str = "") -> None:
        worker = f' -- "$DOCS_PYTHON" {script}' if script else ""
        server = self.spawn(f"standfast dev --listen 127.0.0.1:0{worker}", subprocess.PIPE)
        assert server.stdout
        watchdog = threading.Timer(TIMEOUT_SECONDS, kill_group, [server])
        watchdog.start()
        output = ""
        for line in server.stdout:
            output += line
            if address := re.search(r"http://127\.0\.0\.1:\d+", line):
                self.url = address[0]
            if self.url and not missing_line(expected, output):
                break
        watchdog.cancel()
        if not self.url or missing_line(expected, output):
            raise PageError(f"`standfast dev` did not start:\n{output}")
        # Keep reading, or a full pipe would block the server.
        threading.Thread(target=server.stdout.read, daemon=True).start()

    def run(self, command: Command) -> None:
        # A file rather than a pipe, because background jobs keep their output open.
        path = self.folder / f".output-{command.line}"
        with path.open("a") as log:
            shell = self.spawn(f"{self.localize(command.text)}\nsave_variables", log)
        try:
            code = shell.wait(TIMEOUT_SECONDS)
            problem = f"exit code {code}" if code else None
        except subprocess.TimeoutExpired:
            problem = "timed out"
        output = path.read_text("utf-8")
        if not problem and (line := missing_line(self.localize(command.expected), output)):
            problem = f"the output lacks {line!r}"
        if problem:
            raise PageError(f"line {command.line}: {problem}\n{command.text}\n{output}")

    def spawn(self, script: str, output: int | IO[str]) -> subprocess.Popen[str]:
        inherited = {
            name: value
            for name, value in os.environ.items()
            if not re.match(r"STANDFAST_|GIT_|\w+_PROXY$", name.upper())
        }
        paths = {"DOCS_ROOT": str(ROOT), "DOCS_BINARY": str(BINARY), "DOCS_PYTHON": sys.executable}
        process = subprocess.Popen(
            ["bash", "-c", f'. "$0"\n{script}', HERE / "prelude.sh"],
            cwd=self.folder,
            env=inherited | paths | {"STANDFAST_WORKER_TIMEOUT": f"{TIMEOUT_SECONDS}s"},
            stdin=subprocess.DEVNULL,
            stdout=output,
            stderr=subprocess.STDOUT,
            encoding="utf-8",
            start_new_session=True,
        )
        self.cleanup.enter_context(process)
        self.cleanup.callback(kill_group, process)
        return process


def kill_group(process: subprocess.Popen[str]) -> None:
    with suppress(ProcessLookupError):
        os.killpg(process.pid, signal.SIGKILL)
