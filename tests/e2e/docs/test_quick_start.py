"""Runs the README's first command with this build's binary. `--long` also lets it build one."""

import json
import os
import pty
import re
import select
import shlex
import shutil
import subprocess
import sys
import tempfile
import unittest
from pathlib import Path

from terminal import BINARY, ROOT, kill_group

README = (ROOT / "README.md").read_text("utf-8")
COMMAND = re.findall(r"```sh\n(\S+)", README)[0]
RESULT = "Refunded $19.99 for order 17."
TIMEOUT_SECONDS = 240
# All that the command may use besides Python. Node.js and Cargo are missing on purpose.
SYSTEM_PROGRAMS = "bash basename cat cksum dirname ln mkdir sed sleep".split()


class QuickStart(unittest.TestCase):
    target: Path
    bare: dict[str, str]
    environment: dict[str, str]

    @classmethod
    def setUpClass(cls) -> None:
        directory = tempfile.TemporaryDirectory(prefix="quick start ")
        cls.addClassCleanup(directory.cleanup)
        cls.target = Path(directory.name)
        system, python = cls.target / "system", cls.target / "python"
        system.mkdir()
        python.mkdir()
        for name in SYSTEM_PROGRAMS:
            (system / name).symlink_to(shutil.which(name) or name)
        (python / "python3").symlink_to(Path(sys.executable).resolve())
        cls.bare = os.environ | {"PATH": str(system), "CARGO_TARGET_DIR": str(cls.target)}
        # The command must not start its task on the server that the user has configured.
        cls.environment = cls.bare | {"PATH": f"{system}:{python}", "STANDFAST_URL": "invalid"}

    def spawn(self, stream: int, *arguments: str) -> subprocess.Popen[str]:
        process = subprocess.Popen(
            [COMMAND, "--binary", BINARY, *arguments],
            cwd=ROOT,
            env=self.environment,
            stdin=subprocess.DEVNULL if stream == subprocess.PIPE else stream,
            stdout=stream,
            stderr=subprocess.STDOUT,
            encoding="utf-8",
            start_new_session=True,
        )
        self.addCleanup(process.wait)
        self.addCleanup(kill_group, process)
        return process

    def refunds(self) -> int:
        ledger = self.target / "example/refunds.jsonl"
        return len(ledger.read_text().splitlines()) if ledger.exists() else 0

    def test_without_a_terminal_it_approves_and_leaves_nothing_running(self) -> None:
        process = self.spawn(subprocess.PIPE)
        output = process.communicate(timeout=TIMEOUT_SECONDS)[0]
        self.assertEqual(process.returncode, 0, output)
        self.assertRegex(output, r"console: http://127\.0\.0\.1:\d+/#token=\w+\n")
        self.assertEqual((self.target / "example/server.log").stat().st_mode & 0o077, 0)
        self.assertEqual(json.loads(output.splitlines()[-1]), RESULT)
        self.assertEqual(self.refunds(), 1, "all runs refund the same order")
        self.assertFalse((self.target / "example/data/endpoint").exists())

        activate = re.findall(r"^source target/(\S+)", README, re.MULTILINE)[0]
        script = f". {shlex.quote(str(self.target / activate))} && standfast --version"
        script += " && python -c 'import standfast'"
        subprocess.run(["bash", "-c", script], env=self.bare, check=True, capture_output=True)

    def test_a_terminal_prompts_and_keeps_the_console_running(self) -> None:
        before = self.refunds()
        terminal, child = pty.openpty()
        self.addCleanup(os.close, terminal)
        self.addCleanup(os.close, child)
        process = self.spawn(child)

        def read_until(text: str) -> str:
            output = b""
            while text.encode() not in output:
                self.assertTrue(select.select([terminal], [], [], TIMEOUT_SECONDS)[0], output)
                output += os.read(terminal, 4096)
            return output.decode(errors="replace")

        read_until("[a]pprove")
        self.assertEqual(self.refunds(), before)
        os.write(terminal, b"a\n")
        self.assertIn(RESULT, read_until("Press Enter"))
        self.assertTrue((self.target / "example/data/endpoint").exists())
        os.write(terminal, b"\n")
        self.assertEqual(process.wait(TIMEOUT_SECONDS), 0)
        self.assertEqual(self.refunds(), 1, "all runs refund the same order")

    def test_every_missing_prerequisite_is_named(self) -> None:
        result = subprocess.run([COMMAND], cwd=ROOT, env=self.bare, capture_output=True, text=True)
        self.assertEqual(result.returncode, 1)
        for name in ("Rust 1.", "a C compiler", "Python 3.10"):
            self.assertIn(name, result.stderr)

    def test_the_readme_shows_the_code_that_runs(self) -> None:
        shown = re.findall(r"```python\n(.*?)```", README, re.DOTALL)[0]
        source = (ROOT / COMMAND).with_name("agent.py").read_text("utf-8")
        self.assertIn(shown, source.replace("\n\n\n", "\n\n"))


if __name__ == "__main__":
    unittest.main()
