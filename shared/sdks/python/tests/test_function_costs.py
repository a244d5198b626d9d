"""The shortcuts that keep a function's calls cheap."""

from __future__ import annotations

import gc
import unittest
import weakref
from unittest import mock

from function_harness import FunctionTest
from harness import until
from standfast._functions.identity import canonical
from standfast._functions.patches import Base, best_patch
from standfast._worker.load import LoadMonitor
from standfast._worker.state import current


def conversation(letters: str) -> Base:
    args = {"messages": [letter * 300 for letter in letters]}
    return Base(letters, args, len(canonical("think", args)))


class Bases(unittest.TestCase):
    def test_the_longest_prefix_wins_even_if_it_is_older(self) -> None:
        bases, call = map(conversation, ["a", "vwxyz", "abc", "ab"]), conversation("abcd")
        found = best_patch(bases, None, call.args, call.size) or {}
        self.assertEqual((found["base"], found["value"]), ("abc", conversation("d").args))


class Collections(unittest.TestCase):
    def test_the_threshold_follows_the_load_unless_there_is_a_host(self) -> None:
        for owns_process, expected in ((True, [(1950, 10, 3), (700, 10, 10)]), (False, [])):
            monitor = LoadMonitor(mock.Mock(owns_process=owns_process))
            with mock.patch("standfast._worker.load.gc") as collector:
                collector.get_threshold.return_value = 700, 10, 10
                for change in [monitor.started] * 30 + [monitor.ended] * 30:
                    change(mock.Mock())
            self.assertEqual([it.args for it in collector.set_threshold.call_args_list], expected)


class Memory(FunctionTest):
    def test_a_finished_function_is_freed_without_the_garbage_collector(self) -> None:
        executions = weakref.WeakSet[object]()

        @self.app.task
        async def chain(value: int) -> int:
            executions.add(current.get())
            return int(await self.echo(await self.echo(value)))

        self.serve()
        gc.disable()
        self.addCleanup(gc.enable)
        self.assertEqual(self.finish(chain.start(1)), 1)
        until("the function to be freed", lambda: not executions)
