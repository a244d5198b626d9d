"""`standfast start`, with functions that a Python worker defines."""

import json
import os
import pty
import select
import subprocess
import tempfile
from typing import Any

from function_harness import FunctionTest
from harness import PATIENCE_SECONDS, PROGRAM
from standfast import continue_as_new


class StartTest(FunctionTest):
    def spawn(self, *arguments: str, **options: Any) -> subprocess.Popen[str]:
        pipes = {"stdin": subprocess.DEVNULL, "stdout": subprocess.PIPE, "stderr": subprocess.PIPE}
        options = {"cwd": self.server.folder.name, **pipes, **options}
        process = subprocess.Popen([PROGRAM, "start", *arguments], text=True, **options)
        self.addCleanup(process.communicate)
        self.addCleanup(process.kill)
        return process

    def start(self, *arguments: str, code: int = 0, **options: Any) -> tuple[str, str]:
        process = self.spawn(*arguments, **options)
        stdout, stderr = process.communicate(timeout=PATIENCE_SECONDS)
        self.assertEqual(process.returncode, code, stdout + stderr)
        return stdout.strip(), stderr

    def define_payment(self, name: str) -> None:
        @self.app.step(name=f"{name}_pay", effect="irreversible", approval=True)
        async def pay(cents: int) -> str:
            self.runs.append(cents)
            return f"paid {cents}"

        @self.app.task(name=name)
        async def checkout(cents: int) -> str:
            return await pay(cents)

        self.serve()

    def prompt(self, *arguments: str) -> tuple[subprocess.Popen[str], int]:
        """Starts the command on a terminal, and waits for its prompt."""
        terminal, child = pty.openpty()
        self.addCleanup(os.close, terminal)
        self.addCleanup(os.close, child)
        process = self.spawn(*arguments, "--wait", stdin=child, stdout=child)
        self.read_until(terminal, "[a]pprove")
        return process, terminal

    def read_until(self, terminal: int, text: str) -> None:
        output = b""
        while text.encode() not in output:
            self.assertTrue(select.select([terminal], [], [], PATIENCE_SECONDS)[0], output)
            output += os.read(terminal, 4096)


class StartCommand(StartTest):
    def test_arguments_take_their_declared_types_and_a_key_starts_one_task(self) -> None:
        @self.app.task
        async def describe(
            order: str, price: float, gift: bool, tags: list[str], note: str | None = None
        ) -> Any:
            return await self.echo([order, price, gift, tags, note])

        self.serve()
        arguments = ["describe", "order=17", "price=19.90", "gift=False", 'tags=["x"]']
        arguments += ["note=${{ 1 }} a=b", "--key", "k"]
        task = self.start(*arguments)[0]
        ended = json.loads(self.start(*arguments, "--wait", "--json")[0])
        self.assertEqual(ended["id"], task)
        self.assertEqual(ended["result"]["output"], ["17", 19.9, False, ["x"], "${{ 1 }} a=b"])

        errors = self.start("describe", "ordr=1", "price=19,90", "gift=no", "tags=x", code=64)[1]
        names = [line.split(":")[0].strip() for line in errors.splitlines()[1:]]
        self.assertEqual(names, ["gift", "order", "ordr", "price", "tags"], errors)
        self.assertEqual(len(self.runs), 1)

    def test_a_number_for_an_untyped_parameter_is_never_passed_silently(self) -> None:
        @self.app.task
        async def untyped(order: Any, note: Any) -> Any:
            return [order, note]

        self.serve()
        output, warnings = self.start("untyped", "order=17", 'note="18"', "--wait", "--json")
        self.assertEqual(json.loads(output)["result"]["output"], [17, "18"])
        self.assertIn("warning: `order` has no declared type", warnings)
        self.assertNotIn("`note`", warnings)

    def test_a_new_function_starts_with_its_lease_once_a_worker_registers_it(self) -> None:
        @self.app.task(lease={"limits": {"usd": 2}})
        async def late(version: str) -> str:
            return version

        process = self.spawn("late", "version=1.10", "--worker-timeout", "60s")
        assert process.stdout and process.stderr
        self.assertIn("waiting for a worker", process.stderr.readline())
        self.serve()
        lease = self.client.lease(process.stdout.readline().strip())
        self.assertEqual([limit["limit_micros"] for limit in lease["limits"]], [2_000_000])

    def test_an_unknown_function_or_a_missing_server_starts_nothing(self) -> None:
        error = self.start("absent", "--worker-timeout", "1ms", code=1)[1]
        self.assertIn("no worker has registered a function `absent`", error)
        with tempfile.TemporaryDirectory() as empty:
            self.assertIn("standfast dev", self.start("absent", code=1, cwd=empty)[1])
            self.assertEqual(os.listdir(empty), [])

    def test_waiting_follows_a_continuation(self) -> None:
        @self.app.task
        async def countdown(left: int) -> str:
            if left:
                await continue_as_new(left - 1)
            return "liftoff"

        self.serve()
        self.assertTrue(self.start("countdown", "left=2", "--wait")[0].endswith('"liftoff"'))

        first = self.start("countdown", "left=2")[0]

        def output_of(*command: str) -> str:
            line, folder = [PROGRAM, *command, first], self.server.folder.name
            return subprocess.check_output(line, cwd=folder, stderr=subprocess.STDOUT, text=True)

        self.assertEqual(output_of("result").strip(), '"liftoff"')
        self.assertEqual(json.loads(output_of("status", "--json"))["lineage"]["generation"], 3)
        self.assertIn('"liftoff"', output_of("run", "--resume"))
        self.assertIn("one generation of a chain", output_of("effects"))

    def test_the_first_id_of_a_chain_reaches_its_pending_approval(self) -> None:
        @self.app.step(effect="irreversible", approval=True)
        async def pay_last_page() -> str:
            return "paid"

        @self.app.task
        async def pages(left: int) -> str:
            if left:
                await continue_as_new(left - 1)
            return await pay_last_page()

        self.serve()
        first = self.start("pages", "left=2")[0]

        def output_of(*command: str) -> str:
            line, folder = [PROGRAM, *command, first], self.server.folder.name
            return subprocess.check_output(line, cwd=folder, stderr=subprocess.STDOUT, text=True)

        output_of("approve", "--wait", "--yes")
        self.assertEqual(output_of("result").strip(), '"paid"')
        self.assertIn("pay_last_page", output_of("explain"))

    def test_without_a_terminal_nothing_is_approved(self) -> None:
        self.define_payment("piped")
        self.assertIn("approve", self.start("piped", "cents=5", "--wait", code=4)[0])
        self.assertEqual(self.runs, [])

    def test_a_terminal_prompts_for_the_approval(self) -> None:
        self.define_payment("prompted")
        process, terminal = self.prompt("prompted", "cents=7")
        self.assertEqual(self.runs, [])
        os.write(terminal, b"a\n")
        self.read_until(terminal, '"paid 7"')
        self.assertEqual((process.wait(PATIENCE_SECONDS), self.runs), (0, [7]))

    def test_a_prompt_ends_if_the_request_was_decided_elsewhere(self) -> None:
        self.define_payment("elsewhere")
        process, terminal = self.prompt("elsewhere", "cents=9", "--key", "e")
        handle = self.client.task(self.start("elsewhere", "cents=9", "--key", "e")[0])
        self.answer(handle, "elsewhere_pay-1", "approve")
        self.finish(handle)
        os.write(terminal, b"l\n")
        self.read_until(terminal, '"paid 9"')
        self.assertEqual((process.wait(PATIENCE_SECONDS), self.runs), (0, [9]))


class Restart(StartTest):
    def test_waiting_survives_a_restart_of_the_server(self) -> None:
        self.define_payment("restarted")
        arguments = ["restarted", "cents=3", "--key", "r"]
        handle = self.client.task(self.start(*arguments)[0])
        self.suspended(handle, "restarted_pay-1")
        process = self.spawn(*arguments, "--wait", "--wait-for-people")
        assert process.stdout and process.stderr
        process.stdout.readline()
        self.server.kill()
        self.assertIn("waiting for it to restart", process.stderr.readline())
        self.server.start()
        subprocess.run([PROGRAM, "cancel", handle.id], cwd=self.server.folder.name, check=True)
        self.assertEqual(process.wait(PATIENCE_SECONDS), 3)
