"""Runs the agents that show how little has to change, and examples/refund-agent."""

import asyncio
import difflib
import runpy
from pathlib import Path
from typing import Any

import pytest

from scripted_model import results
from world import World

ADOPTION = Path(__file__).with_name("adoption")
EXAMPLE = Path(__file__).resolve().parents[5] / "examples" / "refund-agent"


@pytest.fixture(autouse=True)
def environment(world: World, monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    monkeypatch.setenv("STANDFAST_URL", world.server.url)
    monkeypatch.setenv("STANDFAST_TOKEN", world.server.token)
    monkeypatch.setenv("OPENAI_BASE_URL", world.model.url)
    monkeypatch.setenv("OPENAI_API_KEY", "unused")
    monkeypatch.delenv("MODEL", raising=False)
    monkeypatch.syspath_prepend(EXAMPLE)
    monkeypatch.chdir(tmp_path)


def serve(world: World, path: Path) -> dict[str, Any]:
    module = runpy.run_path(str(path))
    world.app = module["app"]
    world.serve()
    return module


@pytest.mark.parametrize("framework", ["pydantic", "openai"])
def test_at_most_five_lines_change(world: World, framework: str) -> None:
    before, after = (ADOPTION / f"{framework}_{version}.py" for version in ("before", "after"))
    old, new = ([line for line in p.read_text().splitlines() if line] for p in (before, after))
    edits = difflib.SequenceMatcher(None, old, new).get_opcodes()
    assert sum(max(b - a, d - c) for kind, a, b, c, d in edits if kind != "equal") <= 5

    prompt = world.model.script([("lookup", {"order": "17"})], results)
    plain = asyncio.run(runpy.run_path(str(before))["support"](prompt))
    handle = serve(world, after)["support"].start(prompt)
    assert world.finish(handle) == plain == "order 17 is broken"
    assert list(world.steps(handle)) == ["model-1", "lookup-1", "model-2"]
    assert world.spent(handle)["usd"] > 0


def test_the_refund_agent_with_its_scripted_model(
    world: World, capsys: pytest.CaptureFixture[str]
) -> None:
    rejected = serve(world, EXAMPLE / "agent.py")["answer_ticket"].start("Order 18 is late")
    assert "scripted model" in capsys.readouterr().err
    world.answer(rejected, "approval", "reject", note="It arrives today.")
    assert world.finish(rejected).endswith("rejected this call: It arrives today.")

    with world.python(EXAMPLE / "ticket.py") as ticket:
        assert ticket.stdout
        task = ticket.stdout.readline().split()[-2]
        world.answer(world.client.task(task), "approval", "approve")
        assert ticket.stdout.read() == "I have refunded $19.99 for order 17.\n"
    assert len(Path("refunds.jsonl").read_text().splitlines()) == 1


def test_the_refund_agent_with_an_endpoint(world: World, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("MODEL", "own-model")
    monkeypatch.setenv("MODEL_PRICE", "1/2")
    prompt = world.model.script([("refund", {"order": "17", "cents": 5})], "Done.")
    handle = serve(world, EXAMPLE / "agent.py")["answer_ticket"].start(prompt)
    world.answer(handle, "approval", "approve")
    assert (world.finish(handle), world.spent(handle)["usd"]) == ("Done.", 0.00024)
