"""Tests the agent in skipped time: `python -m unittest`."""

import unittest

from app import refund, support

from standfast.testing import crash_test, run_task


class SupportTest(unittest.TestCase):
    def test_a_question_is_answered(self) -> None:
        run = run_task(support, {"ticket": "Where is order 17?"})
        self.assertEqual(run.output, "Order 17 has shipped.")

    def test_one_refund_is_sent_wherever_the_worker_crashes(self) -> None:
        run = crash_test(
            support,
            {"ticket": "Please refund order 17"},
            fakes={refund: lambda order: "Refunded."},  # Steps without a fake really run.
            approvals={refund: True},
        )
        self.assertEqual(run.effects, [("refund", {"order": "17"})])
