"""Kills a worker while agents of both frameworks are in a model call and in a tool."""

import threading
from collections import Counter
from pathlib import Path
from typing import Any

import crashing_agents

from harness import PATIENCE_SECONDS, until
from scripted_model import Reply, results
from world import World


def test_a_kill_repeats_only_the_interrupted_call(world: World, tmp_path: Path) -> None:
    ledger, killed = tmp_path / "ledger", threading.Event()
    ledger.touch()

    def slow(request: Any) -> Reply:
        killed.wait(PATIENCE_SECONDS)
        return results(request)

    def script(name: str) -> tuple[str, str]:
        first, second, hang = (
            [("work", {"label": f"{name}.{label}"})] for label in ("a", "b", "hang")
        )
        return world.model.script(first, slow), world.model.script(second, hang, results)

    tasks = crashing_agents.define(world.app, world.model.url, ledger, hangs=False)
    prompts = {name: script(name) for name in tasks}
    handles = {name: [tasks[name].start(prompt) for prompt in prompts[name]] for name in tasks}
    with world.python(crashing_agents.__file__, world.queue, world.model.url, ledger) as worker:
        until("the tools", lambda: ledger.read_text().count("hang") == 2)
        requests = world.model.requests
        until("the model calls", lambda: all(len(requests[p]) == 2 for p, _ in prompts.values()))
        worker.kill()
    killed.set()
    world.serve()

    for name, (in_model, in_tool) in handles.items():
        assert world.finish(in_model) == f"{name}.a"
        assert world.finish(in_tool) == f"{name}.b | {name}.hang"
        assert [len(requests[prompt]) for prompt in prompts[name]] == [3, 3]
        runs = Counter(ledger.read_text().split())
        assert [runs[f"{name}.{label}"] for label in ("a", "b", "hang")] == [1, 1, 2]
