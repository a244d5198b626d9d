"""What a task adds to LangChain and LangGraph: approvals, budgets, rewinds and conversations."""

import asyncio
import json
import subprocess
import threading
from pathlib import Path
from typing import Annotated, Any

import pytest
from crashing_langgraph import define
from langchain_core.language_models import FakeListChatModel
from langchain_core.messages import AnyMessage, HumanMessage
from langchain_core.tools import tool
from langgraph.checkpoint.memory import InMemorySaver
from langgraph.prebuilt import InjectedState, ToolNode, ToolRuntime
from langgraph.types import Command, RetryPolicy, Send, interrupt
from typing_extensions import TypedDict

from forked_workers import forked
from harness import PATIENCE_SECONDS, PROGRAM, until
from langchain_cases import THREAD, chat_model
from scripted_model import Answer, Failure, results
from standfast import ApiError, TaskCancelled, UsageError, request_input
from standfast._functions.driver import LOCAL_CALLS_MAX
from standfast.langchain import create_agent, durable
from standfast.langgraph import START, MessagesState, StateGraph
from standfast.langgraph._internals import check_internals
from standfast.langgraph._scopes import active
from standfast.testing import crash_test, replay, run_task
from world import World

REFUND: Any = [("refund", {"cents": 5})]
ASKS = {"refund": {"approval": True}}


class Notes(TypedDict):
    notes: list[str]


async def refund(cents: int) -> str:
    """Refunds an order."""
    return f"refunded {cents}"


def agent_of(world: World, *tools: Any, **options: Any) -> Any:
    return create_agent(chat_model(world.model.url), tools or [refund], **options)


def graph_of(state: Any, *nodes: Any, step: Any = None, **options: Any) -> Any:
    builder, last = StateGraph(state), START
    for name, node in zip("abc", nodes, strict=False):
        builder.add_node(name, node, metadata={"standfast": step or {}}).add_edge(last, name)
        last = name
    return builder.compile(**options)


def asking(graph: Any) -> Any:
    async def run(prompt: str) -> Any:
        return (await graph.ainvoke({"messages": prompt}, THREAD))["messages"][-1].text

    return run


def chatting(world: World) -> Any:
    model = durable(chat_model(world.model.url))
    return lambda state: {"messages": model.invoke(state["messages"])}


def sent(world: World, prompt: str) -> list[Any]:
    return [it["content"] for it in world.model.requests[prompt][-1]["messages"]]


def test_a_graph_survives_a_kill_waits_for_approval_and_stops_at_its_budget(
    world: World, tmp_path: Path
) -> None:
    ledger, hangs = tmp_path / "ledger", threading.Event()
    ledger.touch()
    prompt = world.model.script([("lookup", {})], REFUND, results)
    handle = define(world.app, world.model.url, ledger, hangs).start(prompt)
    hangs.set()
    with forked(world.app.run):
        until("the second reply", lambda: "hanging" in ledger.read_text())
    hangs.clear()

    world.serve()
    world.hold(handle, "approval")
    world.suspended(handle)
    world.stop_workers()
    world.answer(handle, "approval", "modify", input={"cents": "3"})

    world.serve()
    world.hold(handle, "limit")
    assert (len(world.model.requests[prompt]), world.spent(handle)["output_tokens"]) == (2, 20)
    world.answer(handle, "limit", "grant")
    assert world.finish(handle) == "lookup | refund-3"
    assert len(world.model.requests[prompt]) == 3
    assert ledger.read_text().split() == ["lookup", "hanging", "refund-3"]


def test_an_invalid_edit_is_refused_and_a_rejection_reaches_the_model(world: World) -> None:
    handle = world.start(
        asking(agent_of(world, tool_steps=ASKS)), world.model.script(REFUND, results)
    )
    with pytest.raises(ApiError, match="/input/cents"):
        world.answer(handle, "approval", "modify", input={"cents": "many"})
    world.answer(handle, "approval", "reject", note="Too late.")
    assert world.finish(handle) == "An approver rejected this call: Too late."


def test_an_interrupt_holds_no_worker_and_repeats_no_effect(world: World) -> None:
    paid = []

    def pay() -> None:
        """Pays."""
        paid.append(1)

    def ask() -> Any:
        """Asks the customer."""
        return interrupt("Colour?")

    steps = {"pay": {"effect": "irreversible"}}
    graph = graph_of(MessagesState, chatting(world), ToolNode([pay, ask]), tool_steps=steps)
    handle = world.start(asking(graph), world.model.script([("pay", {}), ("ask", {})]))
    world.hold(handle, "input")
    world.suspended(handle)
    assert "Colour?" in json.dumps(world.answer(handle, "input", "respond", input="red"))
    assert (world.finish(handle), paid) == ("red", [1])


@pytest.mark.parametrize("interrupts", ["ask", "return"])
def test_a_finished_tool_leaves_the_answers_of_its_subgraph(world: World, interrupts: Any) -> None:
    inner = graph_of(Notes, lambda _: {"notes": [interrupt("Colour?")]})

    def delegate() -> Any:
        """Asks through a subgraph."""
        return inner.invoke({"notes": []})["notes"][0]

    def ask() -> Any:
        """Asks the customer."""
        return interrupt("Size?")

    async def run(prompt: str) -> None:
        agent = agent_of(world, delegate, ask, checkpointer=InMemorySaver(), interrupts=interrupts)
        state, answers = await agent.ainvoke({"messages": prompt}, THREAD), ["red", "large"]
        while "__interrupt__" in state:
            state = await agent.ainvoke(Command(resume=answers.pop(0)), THREAD)
        seen.append([it.text for it in state["messages"] if it.type == "tool"])

    seen: list[list[str]] = []
    task, prompt = world.task(run), world.model.script([("delegate", {})], [("ask", {})], "Done")
    inputs = ["red", "large"] if interrupts == "ask" else []
    replay(task, run_task(task, {"prompt": prompt}, inputs=inputs).journal)
    assert seen == [["red", "large"]] * 2


def paying(paid: list[int]) -> Any:
    @tool
    def refund(cents: int) -> str:
        """Refunds an order."""
        paid.append(cents)
        return f"receipt-{len(paid)}"

    return durable(refund, effect="irreversible")


@pytest.mark.parametrize("caller", ["node", "approved tool", "agent", "saved agent"])
def test_a_restarted_node_reuses_its_effects(world: World, caller: str) -> None:
    paid: list[int] = []
    agent = agent_of(world, pay := paying(paid))

    @tool
    def settle(cents: int) -> Any:
        """Calls another tool."""
        return pay.invoke({"cents": cents})

    def instalment(state: Any) -> Any:
        if "agent" in caller:
            return agent.invoke(state)["messages"][-1].text
        return (pay if caller == "node" else approved).invoke({"cents": 5})

    def node(state: Any) -> Any:
        return {"messages": "".join(instalment(state) + interrupt("Next?") for _ in range(2))}

    approved = durable(settle, approval=True)
    graph = graph_of(MessagesState, node, checkpointer="saved" in caller and InMemorySaver())
    handle = world.start(asking(graph), world.model.script(REFUND, results))
    for answer in ",.":
        if caller == "approved tool":
            world.answer(handle, "approval", "approve")
        world.hold(handle, "input")
        world.suspended(handle)
        world.answer(handle, "input", "respond", input=answer)
    assert (world.finish(handle), paid) == ("receipt-1,receipt-2.", [5, 5])


@pytest.mark.parametrize("second", [5, 6])
def test_a_node_restarted_by_a_retry_policy_pays_once(world: World, second: int) -> None:
    paid: list[int] = []
    pay, outages = paying(paid), iter([True])

    def node(state: Any) -> Any:
        if next(outages, False):
            raise ConnectionError(pay.invoke({"cents": 5}))
        return {"messages": pay.invoke({"cents": second}) + interrupt("Done?")}

    builder: Any = StateGraph(MessagesState).add_edge(START, "node")
    builder.add_node(node, retry_policy=RetryPolicy(initial_interval=0, jitter=False))
    handle = world.start(asking(builder.compile()), "Hi")
    if second == 5:
        world.hold(handle, "input")
        world.suspended(handle)
        world.answer(handle, "input", "respond", input=".")
        assert world.finish(handle) == "receipt-1."
    else:
        assert "than in refund-1" in world.hold(handle, "failures")["hold"]["message"]
    assert paid == [5]


def test_breakpoints_and_node_options_are_approvals(world: World) -> None:
    graph = graph_of(Notes, lambda state: state, step={"approval": True}, interrupt_before=["a"])
    handle = world.start(lambda note: graph.ainvoke({"notes": [note]}), "draft")
    assert "Continue with a?" in json.dumps(world.answer(handle, "approval", "approve"))
    world.answer(handle, "approval", "modify", input={"notes": ["final"]})
    assert world.finish(handle) == {"notes": ["final"]}


def test_a_rewind_reuses_receipts_and_can_undo(world: World) -> None:
    booked, cancelled = [], []

    @world.app.step
    def cancel(booking: dict[str, str]) -> None:
        cancelled.append(booking)

    @tool
    def book(room: str) -> dict[str, str]:
        """Books a room."""
        booked.append(room)
        return {"booking": room}

    tools = ToolNode([durable(book, effect="checkable", undo=cancel)])
    graph = graph_of(MessagesState, chatting(world), tools, checkpointer=InMemorySaver())
    handle = world.start(asking(graph), prompt := world.model.script([("book", {"room": "4"})]))
    world.finish(handle)
    world.rewind(handle, "model-1")
    assert world.finish(handle) == '{"booking": "4"}'
    assert (booked, len(world.model.requests[prompt])) == (["4"], 2)
    world.rewind(handle, "model-1", undo=["book-1"])
    world.finish(handle)
    assert (booked, cancelled) == (["4", "4"], [{"booking": "4"}])
    assert len(graph.get_state(THREAD).values["messages"]) == 3


class Bill(MessagesState):
    price: int


@pytest.mark.parametrize("name", ["from_runtime", "from_state", "from_context"])
def test_a_receipt_is_reused_only_for_its_price(world: World, name: str) -> None:
    prices, paid = [80], list[int]()

    def from_runtime(runtime: ToolRuntime) -> None:
        """Bills."""
        paid.append(runtime.state["price"])

    async def from_state(state: Annotated[dict[str, Any], InjectedState]) -> None:
        """Bills."""
        paid.append(state.get("price", 0))

    def from_context(runtime: ToolRuntime[Any]) -> None:
        """Bills."""
        paid.append(runtime.context["price"])

    async def run(prompt: str) -> None:
        await graph.ainvoke({"messages": prompt}, context=quote(None))

    def quote(_: Any) -> Any:
        return {"price": prices[-1]}

    tools = ToolNode([from_runtime, from_state, from_context])
    steps = {name: {"effect": "irreversible"}}
    graph = graph_of(Bill, quote, chatting(world), tools, tool_steps=steps)
    world.finish(handle := world.start(run, world.model.script([(name, {})])))
    world.rewind(handle, "a-1")
    world.finish(handle)
    prices.append(70)
    world.rewind(handle, "a-1")
    held = until(
        "a hold", lambda: [it for it in world.client.inbox() if it["task"] == handle.id] or None
    )
    assert ([it["hold"]["step"] for it in held], paid) == ([f"{name}-1"], [80])


def test_a_retry_continues_after_a_failed_model_call_and_a_failed_node(world: World) -> None:
    replies, problems, chat = [Failure(400), "Done"], [KeyError("order")], chatting(world)

    def node(state: Any) -> Any:
        update = chat(state)
        if problems:
            raise problems.pop()
        return update

    prompt = world.model.script(lambda _: replies.pop(0))  # type: ignore[arg-type,return-value]
    graph = graph_of(MessagesState, node, checkpointer=InMemorySaver())
    handle = world.start(asking(graph), prompt)
    for problem in ("scripted failure", "order"):
        assert problem in world.hold(handle, "failures")["hold"]["message"]
        command = [PROGRAM, "retry", handle.id, "--yes"]  # It also withdraws `thread.save`.
        subprocess.run(command, cwd=world.server.folder.name, check=True, capture_output=True)
    assert world.finish(handle) == "Done"
    assert len(graph.get_state(THREAD).values["messages"]) == 2


def test_a_cut_or_broken_stream_is_never_returned(world: World) -> None:
    long = Answer("the whole reply", output_tokens=120_000)
    replies = [Answer("the whole reply", ends_early=True), long, long]
    agent = create_agent(chat_model(world.model.url, "gpt-5", streaming=True))
    prompt = world.model.script(lambda _: replies.pop(0))
    handle = world.start(asking(agent), prompt, lease={"limits": {"output_tokens": 100_000}})
    world.answer(handle, "limit", "grant")
    assert world.finish(handle) == "the whole reply"
    assert world.model.requests[prompt][0]["max_completion_tokens"] == 100_000
    assert "'text': 'the '" in repr(list(handle.stream()))


def test_a_node_stores_only_what_it_adds(world: World) -> None:
    graph = graph_of(Notes, lambda state: {"notes": [*state["notes"], "new"]})
    handle = world.start(lambda note: graph.ainvoke({"notes": [note] * 50}), "earlier")
    assert world.finish(handle)["notes"] == [*["earlier"] * 50, "new"]
    assert "earlier" not in json.dumps(world.client.step(handle.id, "a-1"))
    assert graph.invoke({"notes": []}) == {"notes": ["new"]}


def test_changed_instructions_keep_recorded_replies(world: World) -> None:
    agents = [agent_of(world, tool_steps=ASKS, system_prompt=text) for text in ("Old", "New")]
    prompt = world.model.script(REFUND, results)
    handle = world.start(lambda text: asking(agents[0])(text), prompt)
    world.hold(handle, "approval")
    world.suspended(handle)
    del agents[0]
    world.answer(handle, "approval", "approve")
    assert world.finish(handle) == "refunded 5"
    assert [it["messages"][0]["content"] for it in world.model.requests[prompt]] == ["Old", "New"]


@pytest.mark.parametrize("has_checkpointer", [False, True])
def test_a_conversation_is_steered_and_remembered(world: World, has_checkpointer: bool) -> None:
    agent = agent_of(world, tool_steps=ASKS, checkpointer=has_checkpointer and InMemorySaver())

    @world.app.conversation(name=f"chat-{world.queue}", busy="steer")
    async def chat(history: list[AnyMessage], message: str) -> Any:
        result = await agent.ainvoke({"messages": [*history, HumanMessage(message)]}, THREAD)
        history[:] = [] if has_checkpointer else result["messages"]
        return result["messages"][-1].text

    first, late, last = (world.model.script(turn) for turn in (REFUND, "Done", "Bye"))
    world.serve(cache_size=0)
    world.hold(task := chat.send("k", first).task(PATIENCE_SECONDS), "approval")
    steering = chat.send("k", late)
    world.answer(task, "approval", "approve")
    assert steering.result(PATIENCE_SECONDS) == "Done"
    replay(chat, task.id)
    assert chat.send("k", last).result(PATIENCE_SECONDS) == "Bye"
    assert sent(world, last) == [first, None, "refunded 5", late, "Done", last]


def test_a_stopped_turn_keeps_its_messages(world: World) -> None:
    agent = agent_of(world, tool_steps=ASKS)

    @world.app.conversation(name=f"chat-{world.queue}")
    async def chat(history: list[AnyMessage], message: str) -> None:
        history[:] = (await agent.ainvoke({"messages": [*history, message]}))["messages"]

    first, last = world.model.script(REFUND), world.model.script("Bye")
    world.serve(cache_size=0)
    world.hold((turn := chat.send("k", first)).task(PATIENCE_SECONDS), "approval")
    turn.stop()
    with pytest.raises(TaskCancelled):
        turn.result(PATIENCE_SECONDS)
    chat.send("k", last).result(PATIENCE_SECONDS)
    assert sent(world, last) == [
        first,
        None,
        "This call was interrupted, and may not have run.",
        last,
    ]


def test_a_timeout_and_a_failed_branch_cancel_an_approval(world: World) -> None:
    agent = asking(agent_of(world, tool_steps=ASKS))
    builder: Any = StateGraph(Notes)
    builder.add_node("wait", lambda _: None, metadata={"standfast": {"approval": True}})
    builder.add_node("fail", lambda state: state["notes"][0])
    graph = builder.add_edge(START, "wait").add_edge(START, "fail").compile()

    async def run(prompt: str) -> Any:
        with pytest.raises(TimeoutError):
            await asyncio.wait_for(agent(prompt), 2)
        with pytest.raises(IndexError):
            await graph.ainvoke({"notes": []})
        return await request_input("Done?")

    handle = world.start(run, world.model.script(REFUND))
    world.hold(handle, "input")
    world.suspended(handle)
    world.answer(handle, "input", "respond", input="yes")
    assert world.finish(handle) == "yes"


def test_a_later_task_resumes_a_saved_subgraph(world: World) -> None:
    inner = graph_of(Notes, lambda _: {"notes": [interrupt("Colour?")]})
    graph = graph_of(Notes, inner, checkpointer=InMemorySaver(), interrupts="return")

    async def run(answer: str) -> Any:
        input: Any = Command(resume=answer) if answer else {"notes": []}
        return (await graph.ainvoke(input, THREAD))["notes"]

    async def abandon(_: str) -> None:
        await anext(graph.astream({"notes": []}, THREAD))

    task = world.task(run)
    assert [run_task(task, {"prompt": it}).output for it in ("", "red")] == [[], ["red"]]
    assert graph.get_state(THREAD).values == {"notes": ["red"]}
    with pytest.raises(UsageError, match="aclose"):
        run_task(world.task(abandon), {"prompt": ""})


def test_a_synchronous_stream_can_wait_between_chunks_and_end_early(world: World) -> None:
    graph = graph_of(MessagesState, chatting(world), chatting(world), checkpointer=InMemorySaver())

    @world.app.task(name=f"stream-{world.queue}")
    def first_node(prompt: str) -> Any:
        for update in graph.stream({"messages": prompt}, THREAD, subgraphs=True):
            return [request_input("Stop?"), *update[1]]

    handle = first_node.start(prompt := world.model.script("Hi"))
    world.serve(cache_size=0)
    world.hold(handle, "input")
    world.suspended(handle)
    world.answer(handle, "input", "respond", input="yes")
    assert (world.finish(handle), len(world.model.requests[prompt])) == (["yes", "a"], 1)
    assert len(graph.get_state(THREAD).values["messages"]) == 2


def test_the_testing_kit(world: World) -> None:
    graph = graph_of(MessagesState, chatting(world), ToolNode([refund]), tool_steps=ASKS)
    task, input = world.task(asking(graph)), {"prompt": world.model.script(REFUND)}
    run = run_task(task, input, approvals={"refund": True})
    assert (run.output, run.cost["tokens"]) == ("refunded 5", 110)
    crash_test(task, input, approvals={"refund": True})


def test_a_node_with_options_is_one_metered_step(world: World) -> None:
    graph = graph_of(MessagesState, chatting(world), step={"effect": "irreversible"})
    handle = world.start(asking(graph), world.model.script("Hi"), lease={"limits": {"usd": 1}})
    assert (world.finish(handle), world.spent(handle)["tokens"]) == ("Hi", 110)
    assert list(world.steps(handle)) == ["graph-1", "a-1"]


@pytest.mark.parametrize(
    "advice", ["would skip its approval", "would not run as a step", "nothing to resume"]
)
def test_misuse_stops_the_task(world: World, advice: str) -> None:
    plain = tool(refund)
    target = durable(plain) if "skip" in advice else plain

    async def node(state: Any) -> None:
        await target.ainvoke({"cents": 5})

    graph = graph_of(Notes, node, step={"retry": 1}, tool_steps=ASKS)
    input: Any = Command(resume=1) if "resume" in advice else {"notes": []}
    with pytest.raises(UsageError, match=advice):
        run_task(world.task(lambda _: graph.ainvoke(input)), {"prompt": ""})


def test_a_changed_framework_is_reported(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.delattr("langgraph.pregel._checkpoint.create_checkpoint")
    with pytest.raises(UsageError, match="has changed checkpoint IDs"):
        check_internals.__wrapped__()


def test_many_nodes_can_share_a_lock_around_their_model_calls(world: World) -> None:
    model, lock = durable(FakeListChatModel(responses=["Hi"])), asyncio.Lock()

    async def write(state: Any) -> Any:
        async with lock:
            return {"messages": await model.ainvoke("Hello")}

    builder: Any = StateGraph(MessagesState).add_node(write)
    builder.add_conditional_edges(START, lambda it: [Send("write", it)] * (LOCAL_CALLS_MAX + 2))
    assert world.finish(world.start(asking(builder.compile()), "Hello")) == "Hi"


def counting(world: World, starts: list[int]) -> Any:
    chat = chatting(world)

    def node(state: Any) -> Any:
        starts.append(1)
        return chat(state)

    return node


def test_a_retry_delay_and_waiting_siblings_do_not_repeat_a_node(world: World) -> None:
    starts: list[int] = []
    replies: Any = [Failure(429, {"Retry-After": "2"}), "Done"]
    builder: Any = StateGraph(MessagesState).add_node("chat", counting(world, starts))
    builder.add_node("wait", lambda _: None, metadata={"standfast": {"approval": True}})
    builder.add_node("ask", lambda _: interrupt("Sure?") and None)
    for name in builder.nodes:
        builder.add_edge(START, name)
    handle = world.start(asking(builder.compile()), world.model.script(lambda _: replies.pop(0)))
    world.suspended(handle)
    world.answer(handle, "approval", "approve")
    world.answer(handle, "input", "respond", input="yes")
    assert (world.finish(handle), starts) == ("Done", [1])


def test_a_stopping_worker_finishes_a_node(world: World) -> None:
    chat, starts = chatting(world), []

    def node(state: Any) -> Any:
        starts.append(1)
        scope: Any = active.get()
        worker.stop()
        until("the shutdown", lambda: scope.execution.attempt.is_draining)
        return chat(state)

    graph = graph_of(MessagesState, node, lambda _: None)
    handle = world.task(asking(graph)).start(world.model.script("Done"))
    worker = world.app.worker(grace=PATIENCE_SECONDS)
    worker.run()
    assert list(world.steps(handle)) == ["graph-1", "a-1", "model-1", "a.result-1"]
    world.serve()
    assert (world.finish(handle), starts) == ("Done", [1])


@pytest.mark.parametrize("cache_size", [0, 1])
def test_a_budget_hold_repeats_a_node_only_after_an_eviction(world: World, cache_size: int) -> None:
    starts: list[int] = []
    graph = graph_of(MessagesState, counting(world, starts))
    task = world.task(asking(graph), lease={"limits": {"output_tokens": 8000}})
    handle = task.start(world.model.script("Done"))
    world.serve(cache_size=cache_size)
    world.hold(handle, "limit")
    until("the suspension", lambda: world.client.step(handle.id, "main")["state"] != "running")
    world.answer(handle, "limit", "grant")
    assert world.finish(handle) == "Done"
    assert len(starts) - 1 == 1 - cache_size


def test_interrupts_keep_their_order_and_ids_in_a_replay(world: World) -> None:
    inner = graph_of(MessagesState, lambda _: None, lambda _: {"messages": interrupt("Size?")})
    builder: Any = StateGraph(MessagesState).add_node("a", inner).add_edge(START, "a")
    builder.add_node("b", lambda _: {"messages": interrupt("Colour?")}).add_edge(START, "b")
    graph = builder.compile(InMemorySaver(), interrupts="return")

    async def run(prompt: str) -> Any:
        asked = (await graph.ainvoke({"messages": []}, THREAD))["__interrupt__"]
        answers = await request_input(str((await graph.aget_state(THREAD)).config))
        result = await graph.ainvoke(Command(resume=answers), THREAD)
        return [it.value for it in asked] + [it.text for it in result["messages"]]

    handle = world.start(run, "")
    world.hold(handle, "input")
    world.suspended(handle)
    answers = {it.id: it.value[0] for it in graph.get_state(THREAD).interrupts}
    world.answer(handle, "input", "respond", input=answers)
    assert world.finish(handle) == ["Size?", "Colour?", "S", "C"]


def test_a_fork_and_a_correction_branch_the_thread(world: World) -> None:
    def shout(state: Any) -> Any:
        return {"messages": state["messages"][-1].text.upper()}

    graph = graph_of(MessagesState, chatting(world), shout, checkpointer=InMemorySaver())
    replies = ["one", "two"]
    handle = world.start(asking(graph), world.model.script(lambda _: replies.pop(0)))
    assert world.finish(handle) == "ONE"
    first = graph.get_state(THREAD)
    assert world.finish(world.client.task(world.client.fork(handle.id, "a-1")["id"])) == "TWO"
    reply = {"message": {"$langchain": "AIMessage", "content": "three"}}
    for step, output in (("model-1", reply), ("a.result-1", {"messages": "four"})):
        change = f"{step}={json.dumps(output)}"
        command = [PROGRAM, "correct", handle.id, "--output", change, "--yes"]
        subprocess.run(command, cwd=world.server.folder.name, check=True, capture_output=True)
        text = "three" if output is reply else "four"
        assert world.finish(handle) == text.upper()
        saved = graph.get_state(THREAD).values["messages"]
        assert [it.text for it in saved[1:]] == [text, text.upper()]
    assert graph.get_state(first.config).values == first.values
