"""A cancellation token has the same outcome in every replay."""

import asyncio
from typing import Any

import pytest
from pydantic_ai import Agent, CancellationToken, RunCancelled, Tool
from test_contexts import replayed

from harness import until
from standfast import sleep
from standfast._worker.state import current
from standfast.testing import crash_test
from world import World


async def outcome(token: CancellationToken, *tools: Any) -> Any:
    try:
        await Agent("test", tools=tools).run("Hello", cancellation_token=token)
    except RunCancelled as error:
        return [part.part_kind for it in error.all_messages() for part in it.parts]
    return "finished"


@pytest.mark.parametrize("by", ["nobody", "caller", "tool", "task"])
def test_a_run_ends_as_it_does_outside_a_task(world: World, by: str) -> None:
    async def run(_: str = "") -> Any:
        token = CancellationToken()

        async def stop() -> None:
            token.cancel()
            if not current.get() or by == "task":
                await asyncio.Event().wait()

        if by == "caller":
            token.cancel()
        tools = [] if by == "nobody" else [Tool(stop, durable=by == "tool")]
        return [await outcome(token, *tools), token.cancelled, await outcome(CancellationToken())]

    plain = asyncio.run(run())
    assert (plain[0] == "finished") == (by == "nobody")
    assert replayed(world, run) == plain


def test_a_timer_cancels_a_run_after_every_crash(world: World) -> None:
    async def wait() -> None:
        await sleep("1d")

    async def run(_: str) -> Any:
        work = asyncio.create_task(outcome(token := CancellationToken(), wait))
        await sleep("1h")
        token.cancel()
        return await work

    assert "tool-call" in crash_test(world.task(run), {"prompt": ""}).output


@pytest.mark.parametrize("is_new_process", [False, True])
def test_another_thread_cancels_a_waiting_run(world: World, is_new_process: bool) -> None:
    token, seen = CancellationToken(), []

    async def run(_: str) -> None:
        tool = Tool(lambda: "paid", name="pay", requires_approval=True)
        seen.append([await outcome(token), await outcome(token, tool)])
        await outcome(CancellationToken(), Tool(lambda: 1, name="end", requires_approval=True))

    handle = world.task(run).start("")
    world.serve()
    world.hold(handle, "approval")
    world.suspended(handle)
    token.cancel()
    until("the next run", lambda: world.hold(handle, "approval")["hold"]["step"] == "end-1")
    world.stop_workers()
    token = CancellationToken() if is_new_process else token
    world.answer(handle, "approval", "approve")
    world.serve()
    world.finish(handle)
    assert (seen[0][0], "tool-call" in seen[0][1], seen[1]) == ("finished", True, seen[0])
    assert token.cancelled != is_new_process


def test_a_synchronous_task_can_be_cancelled(world: World) -> None:
    @world.app.task
    def run() -> Any:
        token = CancellationToken()
        agent = Agent("test", tools=[Tool(lambda: token.cancel(), name="stop")])
        with pytest.raises(RunCancelled) as raised:
            agent.run_sync("Hello", cancellation_token=token)
        return len(raised.value.all_messages()), Agent("test").run_sync("Again").output

    crash_test(run)
