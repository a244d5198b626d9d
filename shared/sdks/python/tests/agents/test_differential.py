"""The differential harness finds each kind of difference."""

import contextlib
from typing import Any

from differential import Case, Env, compare
from frameworks import client
from standfast import run_step


async def step(env: Env, work: Any) -> Any:
    return await run_step("work", work) if env.durable else work()


async def correct(env: Env) -> None:
    for number in range(3):
        await step(env, lambda number=number: env.effect(number))


async def effects(env: Env) -> None:
    env.effect("outside a step")
    await step(env, int)


async def requests(env: Env) -> None:
    messages: Any = [{"role": "user", "content": env.prompt}]
    await client(env.url).chat.completions.create(model="any", messages=messages)
    await step(env, int)


async def events(env: Env) -> None:
    await step(env, lambda: env.event("inside a step"))


async def output(env: Env) -> Any:
    live: Any = contextlib.ExitStack()  # No replay restores the state of a library's object.
    await step(env, lambda: setattr(live, "kind", tuple))
    return getattr(live, "kind", list)("ab")


async def raised(env: Env) -> None:
    live: Any = contextlib.ExitStack()
    await step(env, lambda: setattr(live, "kind", KeyError))
    raise getattr(live, "kind", LookupError)


def test_only_the_killed_run_shows_what_a_replay_loses_or_repeats() -> None:
    functions = (correct, effects, requests, events, output, raised)
    compared = compare([Case(it.__name__, it, ["Done."]) for it in functions])
    same = compared.pop("correct")
    assert (same.differences(), same.task.kills, same.killed.kills) == ([], 0, 3)
    for name, comparison in compared.items():
        [difference] = comparison.differences()
        assert difference.replace("has other ", "").startswith(f"the killed task {name}")
