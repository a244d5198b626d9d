"""A journal of version 4 replays the values that its release promised to repeat."""

import json
from typing import Any
from unittest.mock import patch

import pytest

from old_journal_cases import CART, CASES, FIXTURE, Case, task_of
from standfast._functions.old_journals import OldClock
from standfast.testing import replay, run_task
from world import World

JOURNALS = json.loads(FIXTURE.read_text())


@pytest.mark.parametrize("case", CASES)
def test_an_old_journal_replays(world: World, case: Case) -> None:
    task = task_of(world.app, case, world.model.url)
    assert JOURNALS[case.__name__]["runtime"] == 4
    CART.clear()
    for _ in range(2):
        replay(task, JOURNALS[case.__name__])


@pytest.mark.parametrize("case", [it for it in CASES if it.__name__.endswith("_draws")])
def test_what_an_old_task_draws_after_the_upgrade_is_repeated_too(world: World, case: Case) -> None:
    task, prompt = task_of(world.app, case, world.model.url), world.model.script("Done.")
    with (
        patch("standfast._functions.driver.RUNTIME", 4),
        patch("standfast._functions.execution.RUNTIME", 4),
        patch("standfast._functions.driver.Clock", lambda now, seed: OldClock(now, seed, [], {})),
    ):
        journal: Any = run_task(task, {"prompt": prompt}).journal
    del journal["seed"], journal["started_at_ms"]
    replay(task, journal | {"runtime": 4})
