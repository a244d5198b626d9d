"""Tool calls, approvals and effects, with each framework."""

import asyncio
from typing import Any

import pytest
from pydantic import BaseModel

from frameworks import Tool
from harness import PATIENCE_SECONDS
from scripted_model import results
from standfast import TaskBlocked, current_attempt
from standfast.testing import crash_test
from world import World

REFUND = ("refund", {"order": "17", "cents": 1999})


def lookup(order: str) -> str:
    return f"order {order} is broken"


def refunds(paid: list[int], **options: Any) -> Tool:
    async def refund(order: str, cents: int) -> str:
        paid.append(cents)
        return f"refunded {cents}"

    return Tool(refund, approval=True, options={"effect": "irreversible", **options})


def test_calls_are_named_steps_with_their_arguments_and_results(world: World, agent: Any) -> None:
    both = asyncio.Barrier(2)

    async def search(text: str) -> str:
        await both.wait()
        return text.upper()

    searches = [("search", {"text": "a"}), ("search", {"text": "${{ b }}"})]
    prompt = world.model.script([("lookup", {"order": "17"})], searches, results)
    handle = world.start(agent(lookup, search), prompt, lease={"limits": {"usd": 5}})
    assert world.finish(handle) == "order 17 is broken | A | ${{ B }}"
    expected = {"model-1", "lookup-1", "model-2", "search-1", "search-2", "model-3"}
    assert world.steps(handle).keys() == expected
    step = world.client.step(handle.id, "search-1")
    assert (step["input"], step["output"]) == ({"text": "a"}, "A")


def test_a_tool_does_not_run_if_its_options_have_a_misspelled_name(
    world: World, agent: Any
) -> None:
    prompt = world.model.script([("lookup", {"order": "17"})], results)
    handle = world.start(agent(lookup, tool_steps={"lookupp": {"approval": True}}), prompt)
    with pytest.raises(TaskBlocked, match="has `lookupp` but not `lookup`"):
        world.finish(handle)
    assert list(world.steps(handle)) == ["model-1"]


def test_an_approval_needs_no_worker_and_survives_changed_instructions(
    world: World, agent: Any
) -> None:
    paid: list[int] = []
    versions = [agent(refunds(paid))]
    prompt = world.model.script([REFUND], results)
    handle = world.start(lambda prompt: versions[-1](prompt), prompt)
    assert world.hold(handle, "approval")["question"]["asked"]["input"] == REFUND[1]
    world.suspended(handle)
    world.stop_workers()
    world.answer(handle, "approval", "approve")
    assert paid == []
    versions.append(agent(refunds(paid), instructions="Be polite."))
    world.serve()
    assert world.finish(handle) == "refunded 1999"
    assert paid == [1999]
    assert list(world.steps(handle)) == ["model-1", "refund-1", "model-2"]
    assert len(world.model.requests[prompt]) == 2


def test_the_model_gets_a_rejection_and_the_tool_gets_modified_arguments(
    world: World, agent: Any
) -> None:
    paid: list[int] = []
    handle = world.start(agent(refunds(paid)), world.model.script([REFUND], [REFUND], results))
    world.answer(handle, "approval", "reject", note="too much")
    world.answer(handle, "approval", "modify", input={"order": "17", "cents": 500})
    assert world.finish(handle) == "An approver rejected this call: too much | refunded 500"
    assert paid == [500]


def test_a_standing_approval_covers_later_calls(world: World, agent: Any) -> None:
    paid: list[int] = []
    prompt = world.model.script([REFUND], [("refund", {"order": "18", "cents": 5})], "done")
    handle = world.start(agent(refunds(paid)), prompt, lease={"standing": ["refund"]})
    world.answer(handle, "approval", "approve", always=True)
    assert (world.finish(handle), paid) == ("done", [1999, 5])


def test_the_lease_limits_tools_and_loops(world: World, agent: Any) -> None:
    same = [("lookup", {"order": "17"})]
    prompt = world.model.script(same, [("lookup", {"order": "18"})], same, same, "done")
    lease = {"tools": ["model"], "limits": {"repeats": 2}}
    handle = world.start(agent(lookup), prompt, lease=lease)
    assert world.answer(handle, "lease", "grant")["hold"]["step"] == "lookup-1"
    assert world.answer(handle, "limit", "grant")["hold"]["step"] == "lookup-4"
    assert world.finish(handle) == "done"


def test_a_rewind_reuses_receipts_and_can_undo(world: World, agent: Any) -> None:
    booked, cancelled = [], []

    @world.app.step
    def cancel(booking: dict[str, str]) -> None:
        cancelled.append(booking)

    async def book(room: str) -> dict[str, str]:
        booked.append(room)
        return {"booking": room}

    tool = Tool(book, options={"effect": "checkable", "undo": cancel})
    prompt = world.model.script([("book", {"room": "4"})], "booked")
    handle = world.start(agent(tool), prompt)
    world.finish(handle)
    world.rewind(handle, "model-1")
    assert world.finish(handle) == "booked"
    assert (booked, len(world.model.requests[prompt])) == (["4"], 4)
    world.rewind(handle, "model-1", undo=["book-1"])
    assert world.finish(handle) == "booked"
    assert (booked, cancelled) == (["4", "4"], [{"booking": "4"}])


def test_an_exception_makes_an_effect_uncertain(world: World, agent: Any) -> None:
    async def refund(order: str, cents: int) -> str:
        raise ConnectionError("reset")

    tool = Tool(refund, options={"effect": "irreversible"})
    handle = world.start(agent(tool), world.model.script([REFUND], results))
    world.answer(handle, "uncertain_effect", "happened", receipt="found in the ledger")
    assert world.finish(handle) == "found in the ledger"


@pytest.mark.parametrize("arguments", ['{"order": "17"', {"order": "17", "cents": "many"}])
def test_invalid_arguments_go_back_to_the_model(world: World, agent: Any, arguments: Any) -> None:
    paid: list[int] = []
    tool = refunds(paid)
    tool.approval = False
    prompt = world.model.script([("refund", arguments)], [REFUND], "done")
    assert (world.finish(world.start(agent(tool), prompt)), paid) == ("done", [1999])


def test_tools_may_be_steps_and_sub_agents_may_be_child_tasks(world: World, agent: Any) -> None:
    class Order(BaseModel):
        id: str

    researcher = agent(lookup)

    @world.app.task
    async def research(question: str) -> str:
        return str(await researcher(question))

    @world.app.step(effect="idempotent")
    def notify(order: Order, text: str) -> str:
        return f"{current_attempt().step}: {order.id} {text}"

    question = world.model.script([("lookup", {"order": "17"})], results)
    prompt = world.model.script(
        [("research", {"question": question})],
        [("notify", {"order": {"id": "17"}, "text": "sorry"})],
        results,
    )
    run = agent(Tool(research, approval=True), Tool(notify, approval=True))
    handle = world.start(run, prompt, lease={"limits": {"usd": 5}})
    asked = world.answer(handle, "approval", "approve")["question"]["asked"]
    assert asked["input"] == {"question": question}
    assert world.answer(handle, "approval", "approve")["hold"]["step"] == "notify-1"
    assert world.finish(handle) == "order 17 is broken | notify-1: 17 sorry"
    assert world.spent(handle)["usd"] == 0.1


def test_a_tool_may_have_the_name_of_a_built_in_step(world: World, agent: Any) -> None:
    async def exec(command: str) -> str:
        return command

    handle = world.start(agent(exec), world.model.script([("exec", {"command": "ls"})], results))
    assert world.finish(handle) == "ls"
    assert "tool.exec-1" in world.steps(handle)


def test_tools_share_the_workspace(world: World, agent: Any) -> None:
    def write(text: str) -> str:
        return str((current_attempt().workspace / text).write_text(text))

    @world.app.step(workspace=True)
    def read() -> str:
        return " ".join(sorted(path.name for path in current_attempt().workspace.iterdir()))

    writes = [("write", {"text": text}) for text in ("a", "bb")]
    prompt = world.model.script(writes, [("read", {})], results)
    run = agent(Tool(write, options={"workspace": True}), read)
    assert world.finish(world.start(run, prompt)) == "1 | 2 | a bb"


def test_an_option_that_needs_a_step_names_the_fix(world: World, agent: Any) -> None:
    async def run(prompt: str) -> Any:
        return await agent(Tool(lookup, options={"queue": "gpu"}))(prompt)

    handle = world.start(run, world.model.script([("lookup", {"order": "17"})]))
    with pytest.raises(TaskBlocked, match=r"cannot have `queue`, which needs an @app\.step"):
        handle.result(PATIENCE_SECONDS)


def test_the_test_kit_crashes_an_agent_at_every_call(world: World, agent: Any) -> None:
    task = world.task(agent(refunds([])))
    prompt = world.model.script([REFUND], results)
    run = crash_test(task, {"prompt": prompt}, approvals={"refund": True})
    assert (run.output, run.effects) == ("refunded 1999", [REFUND])


def test_an_agent_is_unchanged_outside_a_task(world: World, agent: Any) -> None:
    prompt = world.model.script([("lookup", {"order": "17"})], results)
    assert asyncio.run(agent(lookup)(prompt)) == "order 17 is broken"
