"""Sensitive values reach the code, but no operator's view and no worker's log."""

import logging
import subprocess
from dataclasses import dataclass
from decimal import Decimal
from typing import Any

from pydantic import BaseModel, Field

from function_harness import FunctionTest
from harness import PATIENCE_SECONDS, PROGRAM
from standfast import ApiError, Permanent, continue_as_new, current_attempt, run_step, sleep
from standfast.testing import ReplayMismatch, replay, run_task

SECRET = "4242-9999-1234"


@dataclass
class Card:
    number: str
    limit: Decimal = Decimal("12.50")


class Person(BaseModel):
    tax_id: str = Field(alias="taxId")


class SensitiveTest(FunctionTest):
    def cli(self, *arguments: str) -> str:
        return subprocess.check_output(
            [PROGRAM, *arguments], cwd=self.server.folder.name, text=True
        )

    def test_names_are_checked_at_definition(self) -> None:
        def typed(cards: list[Card], owner: Person | None) -> None: ...
        def untyped(form: dict[str, str]) -> None: ...

        for names in ["numbr"], ["ssn"], ["cards.number"], [""]:
            self.assertRaises(ValueError, self.app.step(sensitive=names), typed)
        self.assertRaisesRegex(ValueError, "`number`", self.app.task(sensitive="numbr"), typed)
        self.assertRaisesRegex(ValueError, "state", self.app.conversation(sensitive="cards"), typed)
        self.app.step(sensitive=["ssn"])(untyped)
        step = self.app.step(sensitive="tax_id")(typed)
        changed = step.options(sensitive=["number"]).options(sensitive=False)
        self.assertEqual(changed._fields["sensitive"], ["number", "taxId", "tax_id"])

    def test_a_change_to_the_tasks_data_is_masked(self) -> None:
        @self.app.task(sensitive=["token"])
        async def log_in() -> int:
            session: dict[str, str] = {}
            await run_step("log_in", lambda: session.update(token=SECRET))
            await sleep(0.01)
            return len(session["token"])

        self.serve(cache_size=0)
        self.assertEqual(self.finish(handle := log_in.start()), len(SECRET))
        shown = str(self.client.step(handle.id, "log_in-1"))
        self.assertNotIn(SECRET, shown)
        self.assertIn("[masked]", shown)

    def test_failures_are_masked(self) -> None:
        @self.app.step(sensitive=["number"])
        async def load() -> Card:
            return Card(SECRET)

        @self.app.step(retry={"backoff": "1ms"})
        def charge(card: Card) -> None:
            self.runs.append(card.number)
            current_attempt().log(card)
            raise (ValueError if len(self.runs) == 1 else Permanent)(f"declined {card}")

        @self.app.task
        async def pay() -> None:
            await charge.aio(await load())

        self.serve()
        with self.assertLogs("standfast") as logs:
            self.blocked(handle := pay.start())
        self.assertEqual(self.runs, [SECRET] * 2)
        views = [self.cli("explain", handle.id), self.cli("events", handle.id, "--json")]
        for text in *views, self.client.logs(handle.id, "charge-1"), "".join(logs.output):
            self.assertNotIn(SECRET, text)
            self.assertIn("[masked]", text)

    def test_the_worker_does_not_print_the_log_of_a_sensitive_step(self) -> None:
        @self.app.step(sensitive=["number"])
        def charge(number: str) -> None:
            error = ValueError(number)
            logging.getLogger("shop").error(
                "declined %s", number, exc_info=error, extra={"card": number}
            )

        @self.app.task
        def pay() -> None:
            charge(SECRET)

        self.serve()
        with self.assertLogs("shop") as logs:
            self.finish(pay.start())
        self.assertEqual([it.getMessage() for it in logs.records], ["[masked]"])
        self.assertNotIn(SECRET, str(vars(logs.records[0])))

    def test_a_mask_is_never_used_as_a_value(self) -> None:
        @self.app.task(sensitive=True)
        async def keep(card: Card, rounds: int) -> Card:
            await self.echo(card)
            return await continue_as_new(card, 0) if rounds else card

        self.serve()
        handle = keep.start(Card(SECRET), 1)
        self.assertEqual(self.finish(handle), Card(SECRET))
        replay(keep, last := handle.status()["task"])
        shown: Any = self.client.step(last, "echo-1")["output"]
        self.assertNotIn(SECRET, str(shown))
        with self.assertRaisesRegex(ApiError, "masked"):
            self.rewind(self.client.task(last), output={"step": "echo-1", "value": shown})

    def test_a_message_is_masked_by_the_name_of_its_parameter(self) -> None:
        @self.app.conversation(sensitive=["text"])
        async def chat(history: list[str], text: str) -> None:
            history.append(await self.echo(text))

        self.serve()
        turn = chat.send("k", SECRET)
        turn.result(PATIENCE_SECONDS)
        self.assertEqual(chat.state("k"), [SECRET])
        self.assertNotIn(SECRET, str(self.client.step(turn.task().id, "echo-1")))
        self.assertNotIn(SECRET, self.cli("conversation", "show", "chat", "k"))

    def test_a_mismatch_does_not_quote_values(self) -> None:
        @self.app.task(sensitive=["number"])
        async def varying(number: str) -> None:
            await self.echo([number, len(self.runs)])

        with self.assertRaises(ReplayMismatch) as caught:
            replay(varying, run_task(varying, {"number": SECRET}).journal)
        self.assertNotIn(SECRET, str(caught.exception))
