"""Inspecting threads must not freeze a worker."""

import subprocess
import sys
import unittest
from pathlib import Path

import standfast
from harness import PATIENCE_SECONDS

# The call allocates a frame for each thread, and each collection starts another thread.
PROGRAM = """
import _thread, gc, sys, threading
from standfast._worker.stacks import current_frames

for _ in range(20):
    threading.Thread(target=threading.Event().wait, daemon=True).start()
gc.callbacks.append(lambda *_: _thread.start_new_thread(int, ()))
gc.set_threshold(5)
frames = current_frames()
gc.callbacks.clear()
assert len(frames) > 20 and frames[threading.get_ident()] is sys._getframe()
assert gc.isenabled()
gc.disable()
current_frames()
assert not gc.isenabled()
"""


class StackTests(unittest.TestCase):
    def test_garbage_collection_cannot_deadlock_an_inspection(self) -> None:
        subprocess.run([sys.executable, "-c", PROGRAM], check=True, timeout=PATIENCE_SECONDS)

    def test_only_one_module_calls_the_unsafe_function(self) -> None:
        files = Path(standfast.__file__).parent.rglob("*.py")
        callers = [it.name for it in files if b"sys._current_frames" in it.read_bytes()]
        self.assertEqual(callers, ["stacks.py"])
