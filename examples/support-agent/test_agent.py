"""Tests the agent in skipped time: `python -m unittest`."""

import unittest

from agent import refund, support

from standfast.testing import Reject, crash_test, run_task

TICKET = {"ticket": "Order 17 arrived broken"}
FAKES = {refund: lambda order, cents: {"order": order, "cents": cents}}


class SupportTest(unittest.TestCase):
    def test_one_refund_is_sent_wherever_the_worker_crashes(self) -> None:
        run = crash_test(support, TICKET, fakes=FAKES, approvals={refund: True})
        self.assertEqual(run.output, "Refunded $19.99 for order 17.")
        self.assertEqual(run.effects, [("refund", {"order": "17", "cents": 1999})])

    def test_a_rejected_refund_is_not_sent(self) -> None:
        approvals = {refund: Reject("already replaced")}
        run = run_task(support, TICKET, fakes=FAKES, approvals=approvals)
        self.assertEqual(run.output, "We cannot refund order 17.")
        self.assertEqual(run.effects, [])
