"""The task's code changes the context while a tool runs."""

import asyncio
import contextlib
import threading
from typing import Any

import agents
import anyio
import pydantic_ai as ai
import pytest
from langchain.agents.middleware import wrap_tool_call
from langchain_core.tools import tool
from langgraph.prebuilt import ToolRuntime
from test_contexts import Cart, use
from test_langchain import Notes, agent_of, graph_of

from frameworks import openai_model, pydantic_model
from harness import PATIENCE_SECONDS
from pydantic_cases import calls
from standfast import StepFailed, UsageError, current_attempt, run_step, sleep, sync
from standfast._agents.bindings import ToolBinding
from standfast.langgraph import durable
from standfast.testing import run_task, run_task_async
from world import World


@pytest.mark.parametrize("is_covered", [True, False])
def test_a_tool_stops_before_it_reads_an_unapproved_value(world: World, is_covered: bool) -> None:
    paid: list[int] = []

    async def run(_: str) -> None:
        cart, started, changed = Cart(), asyncio.Event(), asyncio.Event()

        async def charge(cart: Cart) -> None:
            started.set()
            await changed.wait()
            paid.append(cart.total)

        work = asyncio.create_task(use("charge", cart, charge, approval=True))
        await started.wait()
        cart.total, cart.lines = 900 if is_covered else 100, ["tea"]
        changed.set()
        if is_covered:
            with pytest.raises(StepFailed, match=r"other code changed `\S+total`"):
                await work
        else:
            await work

    run_task(world.task(run), {"prompt": ""}, approvals={"charge": True})
    assert paid == ([] if is_covered else [100])


@pytest.mark.parametrize("lease_of", ["definition", "caller", None])
def test_an_effect_is_stopped_if_its_lease_needs_approval(world: World, lease_of: Any) -> None:
    paid: list[int] = []

    async def run(_: str) -> None:
        cart, started, changed = Cart(), asyncio.Event(), asyncio.Event()

        async def charge(cart: Cart) -> None:
            started.set()
            await changed.wait()
            paid.append(cart.total)

        work = asyncio.create_task(use("charge", cart, charge, effect="irreversible"))
        await started.wait()
        cart.total = 900
        changed.set()
        await work

    if lease_of:
        lease: Any = {"approve": ["irreversible"]}
        if lease_of == "caller":
            handle = world.task(run).options(lease=lease).start("")
            world.serve()
        else:
            handle = world.start(run, "", lease=lease)
        world.answer(handle, "approval", "approve")
        world.hold(handle, "uncertain_effect")
        assert "other code changed" in str(world.client.step(handle.id, "charge-1"))
    else:
        run_task(world.task(run), {"prompt": ""})
    assert paid == ([] if lease_of else [900])


@pytest.mark.parametrize("total", [100, 900])
@pytest.mark.parametrize("when", ["first step", "call", "between calls"])
def test_a_node_pays_what_was_approved(world: World, when: str, total: int) -> None:
    paid: list[int] = []

    async def run(_: str) -> None:
        cart, started, changed = Cart(), asyncio.Event(), asyncio.Event()

        async def reach(point: str) -> None:
            if point == when:
                started.set()
                await changed.wait()

        @tool(description="Looks up an order.")
        async def look() -> None:
            await reach("call")

        @tool(description="Pays.")
        async def pay(cents: int) -> None:
            paid.append(cents)

        async def node(state: Any, runtime: Any) -> None:
            await reach("first step")
            await durable(look).ainvoke({})
            await reach("between calls")
            await durable(pay).ainvoke({"cents": runtime.context.total})

        graph = graph_of(Notes, node, step={"approval": True})
        work = asyncio.create_task(graph.ainvoke({}, context=cart))
        await started.wait()
        cart.total = total
        changed.set()
        await work

    if total == 900:
        with pytest.raises(Exception, match=r"`runtime\.context\.total`.* covers that value"):
            run_task(world.task(run), {"prompt": ""}, approvals={"a": True})
    else:
        run_task(world.task(run), {"prompt": ""}, approvals={"a": True})
    assert paid == ([] if total == 900 else [100])


def test_a_thread_keeps_its_receipt_and_blocks_the_task(world: World) -> None:
    paid: list[int] = []

    async def run(_: str) -> Any:
        cart, changed, loop = Cart(), threading.Event(), asyncio.get_running_loop()
        started: Any = asyncio.Event()

        def charge(cart: Cart) -> str:
            paid.append(cart.total)
            loop.call_soon_threadsafe(started.set)
            changed.wait(PATIENCE_SECONDS)
            return "receipt"

        async def change() -> None:
            await started.wait()
            cart.total = 900
            changed.set()

        branch = asyncio.create_task(change())
        receipt = await use("charge", cart, charge, approval=True, effect="irreversible")
        branch.cancel()
        return receipt

    world.answer(handle := world.start(run, ""), "approval", "approve")
    assert "other code changed" in str(world.hold(handle, "failures"))
    world.rewind(handle, "charge-1")
    world.answer(handle, "approval", "approve")
    assert (world.finish(handle), paid) == ("receipt", [100])


@pytest.mark.parametrize("kind", ["pydantic_ai", "not_durable", "openai_agents"])
@pytest.mark.parametrize("author", ["itself", "sibling", "branch", "both"])
def test_a_tool_in_the_tasks_code_pays_what_was_approved(
    world: World, kind: str, author: str
) -> None:
    paid: list[int] = []

    @world.app.step
    async def pay(total: int) -> None:
        paid.append(total)

    async def run(prompt: str) -> None:
        cart, url = Cart(), world.model.url

        async def charge() -> None:
            await sleep("2h")
            cart.lines.append(len(cart.lines))
            await pay(cart.total)

        async def discount() -> None:
            cart.total = 80

        async def branch() -> None:
            await sleep("1h")
            if author == "branch":
                cart.total = 900
            if author == "both":
                cart.lines.append("gold")

        work: Any
        if kind == "openai_agents":
            tools: Any = [
                agents.function_tool(it, needs_approval=it is charge) for it in (charge, discount)
            ]
            work = agents.Runner.run(
                agents.Agent("a", model=openai_model(url), tools=tools), prompt
            )
        else:
            tool = ai.Tool(charge, requires_approval=True, durable=kind != "not_durable")
            work = ai.Agent(pydantic_model(url), tools=[tool, discount]).run(prompt)
        await asyncio.gather(work, branch())

    turn = calls("charge", "discount") if author == "sibling" else calls("charge")
    input = {"prompt": world.model.script(turn, "done")}
    if changed := {"branch": "total", "both": "lines"}.get(author):
        with pytest.raises(UsageError, match=rf"other code changed `cart\.{changed}`"):
            run_task(world.task(run), input, approvals={"charge": True})
    else:
        run_task(world.task(run), input, approvals={"charge": True})
    assert paid == {"itself": [100], "sibling": [80], "branch": [], "both": []}[author]


@pytest.mark.parametrize("coincides", [True, False])
def test_a_threads_change_during_the_tasks_code_is_not_repeated(
    world: World, coincides: bool
) -> None:
    async def run(_: str) -> Any:
        cart, started, loop = Cart(), asyncio.Event(), asyncio.get_running_loop()
        both = threading.Barrier(2, timeout=PATIENCE_SECONDS)

        def add(cart: Cart) -> None:
            if not coincides or current_attempt().number > 1:
                cart.lines.append("tea")
            if current_attempt().number == 1:
                loop.call_soon_threadsafe(started.set)
                both.wait()
                if coincides:
                    cart.lines.append("tea")
                both.wait()
                raise OSError("reset")

        work = asyncio.create_task(use("add", cart, add, retry={"backoff": "1ms"}))
        await started.wait()
        both.wait()
        cart.total += 1
        both.wait()
        await work
        return cart.lines

    if coincides:
        with pytest.raises(StepFailed, match="add-1 and the task's code ran together"):
            run_task(world.task(run), {"prompt": ""})
    else:
        assert run_task(world.task(run), {"prompt": ""}).output == ["tea"]


class Meeting(threading.Barrier):
    """Lets other code run at a fixed point of a tool."""

    def __init__(self) -> None:
        super().__init__(2, timeout=PATIENCE_SECONDS)

    def pause(self) -> None:
        self.wait()
        self.wait()

    def leave(self) -> None:
        with contextlib.suppress(threading.BrokenBarrierError):
            self.wait()

    async def join(self) -> None:
        while not self.n_waiting:
            await asyncio.sleep(0)
        self.wait()


@pytest.mark.parametrize("is_async", [True, False])
@pytest.mark.parametrize("author", ["task", "thread", "step", "async step", "branch"])
def test_a_value_that_the_tool_also_changes(world: World, author: str, is_async: bool) -> None:
    meeting = Meeting()

    def charge(cart: Cart) -> int:
        meeting.pause()
        paid, cart.total = cart.total, 0
        return paid

    async def charge_async(cart: Cart) -> int:
        await meeting.join()
        await meeting.join()
        paid, cart.total = cart.total, 0
        return paid

    def change(cart: Cart) -> None:
        meeting.wait()
        cart.total = 900
        meeting.leave()

    async def pay(cart: Cart) -> Any:
        try:
            return await use("charge", cart, charge_async if is_async else charge, approval=True)
        finally:
            meeting.abort()

    async def run(_: str) -> None:
        cart = Cart()

        async def change_async() -> None:
            await asyncio.to_thread(meeting.wait)
            cart.total = 900
            await asyncio.to_thread(meeting.leave)

        others: dict[str, Any] = {
            "task": change_async,
            "thread": lambda: asyncio.to_thread(change, cart),
            "step": lambda: run_step("change", lambda: change(cart)),
            "async step": lambda: run_step("change", change_async),
        }
        ended = await asyncio.gather(pay(cart), others[author](), return_exceptions=True)
        raise ended[0]

    def branches(prompt: str) -> None:
        cart = Cart()
        sync.parallel(lambda: asyncio.run(pay(cart)), lambda: change(cart))

    task = world.app.task(branches) if author == "branch" else world.task(run)
    with pytest.raises(StepFailed, match=r"other code .*changed `cart\.total`"):
        run_task(task, {"prompt": ""}, approvals={"charge": True})


@pytest.mark.parametrize("how", ["directly", "subtask", "thread", "anyio", "synchronous"])
def test_a_tool_changes_its_own_values_beside_other_code(world: World, how: str) -> None:
    async def run(_: str) -> int:
        cart, meeting = Cart(), Meeting()

        def discount(cart: Cart) -> None:
            cart.total -= 20

        def blocking(cart: Cart) -> None:
            meeting.wait()
            discount(cart)
            meeting.wait()

        async def directly(cart: Cart) -> None:
            discount(cart)

        async def waiting(cart: Cart) -> None:
            if how in ("directly", "subtask"):
                await (directly(cart) if how == "directly" else asyncio.gather(directly(cart)))
            else:
                in_thread: Any = asyncio.to_thread if how == "thread" else anyio.to_thread.run_sync
                await in_thread(blocking, cart)

        async def bystander() -> None:
            if how not in ("directly", "subtask"):
                await meeting.join()
                meeting.wait()

        code = blocking if how == "synchronous" else waiting
        ended = threading.Event()
        unrelated = asyncio.create_task(asyncio.to_thread(ended.wait, PATIENCE_SECONDS))
        try:
            await asyncio.gather(use("discount", cart, code, approval=True), bystander())
        finally:
            ended.set()
        await unrelated
        return cart.total

    assert run_task(world.task(run), {"prompt": ""}, approvals={"discount": True}).output == 80


@pytest.mark.parametrize("is_async", [True, False])
def test_middleware_cannot_change_a_running_tools_list(world: World, is_async: bool) -> None:
    meeting = Meeting()

    @tool(description="Charges.")
    def charge(runtime: ToolRuntime[Any]) -> int:
        meeting.pause()
        return len(runtime.context.lines)

    @tool(description="Looks up an order.")
    def look() -> None:
        pass

    def blocking(request: Any, handler: Any) -> Any:
        if request.tool_call["name"] == "look":
            meeting.wait()
            request.runtime.context.lines.append("gold")
            meeting.wait()
        return handler(request)

    async def waiting(request: Any, handler: Any) -> Any:
        if request.tool_call["name"] == "look":
            await meeting.join()
            request.runtime.context.lines.append("gold")
            meeting.wait()
        return await handler(request)

    hook: Any = waiting if is_async else blocking
    steps = {"charge": {"approval": True}}
    graph = agent_of(world, charge, look, middleware=[wrap_tool_call(hook)], tool_steps=steps)

    def run(prompt: str) -> None:
        graph.invoke({"messages": prompt}, context=Cart())

    async def run_async(prompt: str) -> None:
        await graph.ainvoke({"messages": prompt}, context=Cart())

    task = world.task(run_async) if is_async else world.app.task(run)
    input = {"prompt": world.model.script(calls("charge", "look"), "done")}
    with pytest.raises(Exception, match=r"other code .*changed `runtime\.context\.lines`"):
        run_task(task, input, approvals={"charge": True})


def test_middleware_cannot_change_a_list_just_after_a_comparison_read_it(
    world: World, monkeypatch: pytest.MonkeyPatch
) -> None:
    started, read, changed, ended = (threading.Event() for _ in range(4))
    values, runner = ToolBinding.values, asyncio.Runner()
    loop = runner.get_loop()

    def read_before_the_change(binding: ToolBinding) -> Any:
        found = values(binding)
        if started.is_set():
            read.set()
            changed.wait(PATIENCE_SECONDS)
        return found

    @tool(description="Charges.")
    def charge(runtime: ToolRuntime[Any]) -> int:
        started.set()
        # The loop may be idle by now. Any callback of the tool makes it compare the values.
        loop.call_soon_threadsafe(lambda: loop.call_soon(int))
        assert changed.wait(PATIENCE_SECONDS)
        return len(runtime.context.lines)

    @tool(description="Looks up an order.")
    def look() -> None:
        pass

    def pause() -> None:
        changed.set()
        ended.wait(PATIENCE_SECONDS)

    def hook(request: Any, handler: Any) -> Any:
        if request.tool_call["name"] == "look":
            assert read.wait(PATIENCE_SECONDS)
            request.runtime.context.lines.append("gold")
            pause()
        try:
            return handler(request)
        finally:
            ended.set()

    def run(prompt: str) -> None:
        graph.invoke({"messages": prompt}, context=Cart())

    monkeypatch.setattr(ToolBinding, "values", read_before_the_change)
    steps = {"charge": {"approval": True}}
    graph = agent_of(world, charge, look, middleware=[wrap_tool_call(hook)], tool_steps=steps)
    input = {"prompt": world.model.script(calls("charge", "look"), "done")}
    with runner, pytest.raises(Exception, match=r"other code .*changed `runtime\.context\.lines`"):
        runner.run(run_task_async(world.app.task(run), input, approvals={"charge": True}))
