"""A definition is a floor: a call's options can add terms, but not remove one."""

import unittest
from typing import Any

from standfast import App, UsageError

FINANCE = {"by": ["group:finance", "user:ana"], "quorum": 2, "expires": "1d", "owner": False}
RATE = {"limit": 10, "per": "minute"}
LEASE = {"limits": {"usd": 2}, "tools": ["search.*"], "effects": ["idempotent"]}


def step(**options: Any) -> Any:
    return App().step(name="refund", **options)(lambda cents: None)


def task(**options: Any) -> Any:
    return App().task(name="support", **options)(lambda: None)


class Floor(unittest.TestCase):
    def test_a_call_keeps_the_terms_that_it_omits(self) -> None:
        for define in (step, task):
            for given, added in ((True, {}), ({"expires": "1h"},) * 2, ({"by": "user:ana"},) * 2):
                sent = define(approval=FINANCE).options(approval=given)._fields["approval"]
                self.assertEqual(sent, FINANCE | added)
        self.assertEqual(step(approval=FINANCE).options(approval=None)._fields["approval"], FINANCE)

    def test_a_call_can_add_an_approval_or_omit_it(self) -> None:
        refund = step(effect="idempotent")
        self.assertEqual(refund.options(approval=True)._fields["approval"], {})
        self.assertIs(refund.options(approval=False)._fields["approval"], False)

    def test_conditions_add_up(self) -> None:
        refund = step(approval={"if": "args.cents > 500"})
        expected = {
            "(args.cents > 500) || (args.cents < 0)": {"if": "args.cents < 0"},
            "args.cents > 500": {"quorum": 2},
            None: True,
        }
        for condition, given in expected.items():
            self.assertEqual(
                refund.options(approval=given)._fields["approval"].get("if"), condition
            )

    def test_stricter_terms_apply(self) -> None:
        refund = step(effect="idempotent", concurrency={"max": 5, "key": "bank"}, rate=RATE)
        fields = refund.options(
            effect="irreversible", concurrency=2, rate=RATE | {"limit": 5}
        )._fields
        self.assertEqual(fields["effect"], {"class": "irreversible"})
        self.assertEqual(fields["concurrency"], {"max": 2, "key": "bank"})
        lease = {"limits": {"usd": 1, "tokens": 9}, "tools": ["search.web"]}
        self.assertEqual(task(lease=LEASE).options(lease=lease)._fields["lease"], LEASE | lease)

    def test_weaker_terms_raise_at_once(self) -> None:
        approvals = [
            *(False, {"by": "user:bob"}, {"quorum": 1}, {"expires": "2d"}),
            *({"owner": True}, {"unattended": True}, {"if": "false"}),
            {"on_expiry": {"escalate": "user:bob"}},
        ]
        cases: list[tuple[Any, dict[str, Any]]] = [
            *((it(approval=FINANCE), {"approval": a}) for it in (step, task) for a in approvals),
            (step(approval=True), {"effect": "idempotent"}),
            (step(effect="irreversible"), {"effect": {"class": "none"}}),
            (step(concurrency=1), {"concurrency": 2}),
            (task(concurrency=1), {"concurrency": {"max": 1, "key": "other"}}),
            (step(rate=RATE), {"rate": RATE | {"limit": 11}}),
            (step(rate=RATE), {"rate": RATE | {"per": "1s"}}),
            (task(approvers="user:ana"), {"approvers": ["user:ana", "user:bob"]}),
            (task(lease=LEASE), {"lease": {"limits": {"usd": {"limit": 3}}}}),
            (task(lease=LEASE), {"lease": {"tools": ["*"]}}),
            (task(lease=LEASE), {"lease": {"effects": ["irreversible"]}}),
        ]
        for definition, options in cases:
            with self.subTest(options), self.assertRaisesRegex(UsageError, "cannot weaken"):
                definition.options(**options)

    def test_waiving_an_approval_shows_the_condition(self) -> None:
        with self.assertRaisesRegex(UsageError, r'approval=\{"if": '):
            step(approval=True).options(approval=False)
