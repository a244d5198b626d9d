"""The attempt machine against the vectors that all SDKs share."""

from __future__ import annotations

import json
import unittest
from pathlib import Path

from standfast._machine import AttemptMachine, Settings

VECTORS = Path(__file__).parents[3] / "attempt" / "vectors"


class Vectors(unittest.TestCase):
    """Each case is a subtest."""

    def test_the_machine_matches_the_vectors(self) -> None:
        cases = [case for file in VECTORS.glob("*.json") for case in json.loads(file.read_text())]
        self.assertGreater(len(cases), 0)
        for case in cases:
            with self.subTest(case["name"]):
                settings = Settings(**case.get("settings", {}))
                machine = AttemptMachine(case["claim"], settings, case.get("received_at_ms", 0))
                for step in case["steps"]:
                    at = f"at {step['at_ms']} ms"
                    actions = machine.handle(step["at_ms"], step["input"])
                    self.assertEqual(actions, step["actions"], at)
                    if "wake_ms" in step:
                        self.assertEqual(machine.next_wake(), step["wake_ms"], at)


if __name__ == "__main__":
    unittest.main()
