"""Runs examples/coding-agent, and kills its worker after it has installed the dependencies.

The example also runs as written, which installs pytest from PyPI.
"""

from __future__ import annotations

import json
import os
import subprocess
import sys
import tempfile
import threading
import unittest
import zipfile
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from typing import Any
from unittest import mock

from harness import PATIENCE_SECONDS, PROGRAM, SHORT_CLAIM, Server, until
from standfast import Client

EXAMPLE = Path(__file__).resolve().parents[4] / "examples" / "coding-agent"

# The dependency: a test runner whose launcher has the interpreter's absolute path.
RUNNER = """
import os, sys

def main():
    assert sys.prefix == os.path.abspath(".venv"), sys.prefix
    sys.path.insert(0, "")
    import test_slugify
    test_slugify.test_a_slug_does_not_end_with_a_dash()
"""
WHEEL = {
    "runner.py": RUNNER,
    "runner-1.dist-info/METADATA": "Metadata-Version: 2.1\nName: runner\nVersion: 1\n",
    "runner-1.dist-info/WHEEL": "Wheel-Version: 1.0\nRoot-Is-Purelib: true\nTag: py3-none-any\n",
    "runner-1.dist-info/entry_points.txt": "[console_scripts]\nrunner = runner:main\n",
    "runner-1.dist-info/RECORD": "",
}

CALLS: list[tuple[str, Any]] = [
    ("run_tests", {}),
    ("edit_file", {"path": "../escaped", "old": "", "new": "x"}),
    ("edit_file", {"path": ".git/hooks/pre-push", "old": "", "new": "x"}),
    ("edit_file", {"path": "slugify.py"}),
    ("read_file", {"path": "slugify.py"}),
    ("edit_file", {"path": "slugify.py", "old": "lower())", "new": 'lower()).strip("-")'}),
]


class Model(ThreadingHTTPServer):
    """An OpenAI-compatible endpoint that never responds to its first request."""

    def __init__(self) -> None:
        self.requests: list[Any] = []
        requests = self.requests

        class Handler(BaseHTTPRequestHandler):
            def do_POST(self) -> None:
                requests.append(json.loads(self.rfile.read(int(self.headers["Content-Length"]))))
                if len(requests) == 1:
                    self.rfile.read(1)  # Until the worker is killed.
                    return
                calls = [
                    {"id": str(n), "function": {"name": name, "arguments": json.dumps(values)}}
                    for n, (name, values) in enumerate(CALLS)
                ]
                is_first = len(requests[-1]["messages"]) == 2
                message = {"tool_calls": calls} if is_first else {"content": "Strip dashes"}
                self.send_response(200)
                self.send_header("Content-Type", "application/json")
                self.end_headers()
                body = {"choices": [{"message": message}], "usage": {"total_tokens": 10}}
                self.wfile.write(json.dumps(body).encode())

        super().__init__(("127.0.0.1", 0), Handler)
        threading.Thread(target=self.serve_forever, args=[0.05], daemon=True).start()


class CodingAgent(unittest.TestCase):
    def setUp(self) -> None:
        server = Server()
        self.addCleanup(server.close)
        with mock.patch.dict(os.environ, STANDFAST_CLAIM_LENGTH=SHORT_CLAIM):
            server.start()
        self.client = Client(server.url, server.token)
        self.addCleanup(self.client.close)
        directory = tempfile.TemporaryDirectory()
        self.addCleanup(directory.cleanup)
        self.directory = Path(directory.name)
        self.environment = {k: v for k, v in os.environ.items() if not k.startswith("OPENAI_")} | {
            "PYTHONPATH": os.pathsep.join(map(os.path.abspath, sys.path)),
            "STANDFAST_URL": server.url,
            "STANDFAST_TOKEN": server.token,
            "STANDFAST_WORKSPACE_DIR": str(self.directory / "workspaces"),
        }

    def python(self, script: str, *arguments: str) -> Any:
        process = subprocess.Popen(
            [sys.executable, "-B", EXAMPLE / script, *arguments],
            cwd=self.directory,
            env=self.environment,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
        )
        self.addCleanup(process.communicate)
        self.addCleanup(process.kill)
        return process

    def git(self, *arguments: str) -> str:
        return subprocess.check_output(["git", *arguments], cwd=self.directory / "demo", text=True)

    def approve(self, task: str, start: Any) -> str:
        """Checks the evidence, approves the push, and returns the pushed commit."""
        # The agent first creates a virtual environment and installs packages into it.
        seconds = 4 * PATIENCE_SECONDS
        item = until("the approval", lambda: next(iter(self.client.inbox()), None), seconds)
        self.assertEqual(item["hold"]["reason"], "approval", item)
        self.assertEqual(item["question"]["asked"]["input"]["files"], ["slugify.py"])
        self.assertEqual(self.git("branch", "--list", "agent/*"), "")
        command = [PROGRAM, "approve", task, "--yes"]
        shown = subprocess.check_output(
            command, env=self.environment, stderr=subprocess.STDOUT, text=True
        )
        self.assertRegex(shown, r'\+ +return re.sub.*strip\("-"\)')
        self.assertEqual(start.wait(PATIENCE_SECONDS), 0)
        self.assertTrue(self.client.verify(task)["ok"])
        branch = start.stdout.read().split()[-1].rstrip(".")
        return self.git("show", "--format=%s", "--name-only", branch)

    def test_a_killed_agent_resumes_on_another_worker_without_reinstalling(self) -> None:
        model = Model()
        self.addCleanup(model.server_close)
        self.addCleanup(model.shutdown)
        url = f"http://127.0.0.1:{model.server_port}/v1"
        self.environment |= {"OPENAI_BASE_URL": url, "OPENAI_MODEL": "test"}
        wheel, installs = self.directory / "runner-1-py3-none-any.whl", self.directory / "installs"
        with zipfile.ZipFile(wheel, "w") as archive:
            for name, text in WHEEL.items():
                archive.writestr(name, text)
        # Installing pip itself into the environment would take several seconds.
        setup = (
            f"echo install >> {installs} && {sys.executable} -m venv --without-pip .venv && "
            f"{sys.executable} -m pip --python .venv install --no-index {wheel}"
        )
        first = self.python("agent.py")
        start = self.python("start.py", "--setup", setup, "--test", ".venv/bin/runner")
        task = start.stdout.readline().split()[-2]
        until("the first model call", lambda: model.requests)
        first.kill()
        installed = installs.read_text()
        [abandoned] = (self.directory / "workspaces").iterdir()

        self.python("agent.py")
        self.assertEqual(self.approve(task, start), "Strip dashes\n\nslugify.py\n")
        self.assertEqual(installs.read_text(), installed)
        until("the removal of the first worker's files", lambda: not abandoned.exists())
        results = [message["content"] for message in model.requests[-1]["messages"][3:]]
        expected = ["test_slugify.py", "inside the", "inside the", "expects", "def slug", "Edited"]
        for part, result in zip(expected, results, strict=True):
            self.assertIn(part, result)

    def test_the_example_runs_as_written(self) -> None:
        worker = self.python("agent.py")
        self.assertIn("Using a scripted model", worker.stdout.readline())
        start = self.python("start.py")
        commit = self.approve(start.stdout.readline().split()[-2], start)
        self.assertEqual(commit, "Strip dashes from slugs (scripted model)\n\nslugify.py\n")
