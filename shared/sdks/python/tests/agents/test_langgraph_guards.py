"""A graph's effects, approvals and budget hold across tasks, corrections and failures."""

import asyncio
import json
import subprocess
import threading
import uuid
from decimal import Decimal
from typing import Any
from unittest import mock

import httpx2
import plain_langchain
import pytest
from langchain_core.embeddings import FakeEmbeddings
from langchain_core.messages import AIMessage
from langchain_core.outputs import ChatGeneration, ChatResult
from langchain_core.runnables import RunnableConfig, RunnableLambda
from langchain_core.tools import tool
from langchain_openai import ChatOpenAI, OpenAIEmbeddings
from langgraph.checkpoint.memory import InMemorySaver
from langgraph.config import get_config
from langgraph.runtime import get_runtime
from langgraph.store.memory import InMemoryStore
from langgraph.types import Command, interrupt
from test_langchain import Notes, graph_of, paying

from harness import PATIENCE_SECONDS, PROGRAM, until
from langchain_cases import THREAD, chat_model
from standfast import UsageError, request_input, scope
from standfast._agents import prices
from standfast.httpx import ModelTransport
from standfast.langgraph import START, StateGraph, durable, entrypoint, task
from standfast.langgraph._runs import Recording
from standfast.langgraph._scopes import Scope
from standfast.testing import replay, run_task
from world import World

FIVE = {"cents": 5}
EFFECT = {"effect": "irreversible"}


def turns(world: World, node: Any) -> tuple[Any, Any]:
    """Returns a graph, and a function that starts or resumes its thread in a new task."""
    graph = graph_of(Notes, node, checkpointer=InMemorySaver(), interrupts="return")

    async def run(answer: str) -> Any:
        if answer == "updated":
            await graph.aupdate_state(THREAD, {"notes": []})
        input: Any = Command(resume=answer) if answer else {"notes": []}
        with scope("last" if answer == "b" else "earlier"):
            return (await graph.ainvoke(input, THREAD, context={"price": 5}))["notes"]

    main = world.task(run)
    return graph, lambda it, **script: run_task(main, {"prompt": it}, **script).output


@pytest.mark.parametrize("caller", ["node", "approved tool", "subgraph", "restarted subgraph"])
def test_other_tasks_reuse_the_effects_of_an_interrupted_node(world: World, caller: str) -> None:
    paid: list[int] = []
    pay = paying(paid)

    @tool
    def settle(cents: int) -> Any:
        """Calls another tool."""
        return pay.invoke(FIVE)

    def instalment() -> Any:
        if caller == "restarted subgraph":
            return inner.invoke({"notes": []})["notes"][0]
        return (durable(settle, approval=True) if "tool" in caller else pay).invoke(FIVE)

    def node(state: Any) -> Any:
        return {"notes": [instalment() + interrupt("Next?") for _ in range(2)]}

    inner = graph_of(Notes, lambda _: {"notes": [pay.invoke(FIVE)]}, checkpointer=False)
    _, turn = turns(world, graph_of(Notes, node) if caller == "subgraph" else node)
    approvals = {"settle": True} if "tool" in caller else {}
    assert [turn(it, approvals=approvals) for it in ("", "a")] == [[], []]
    assert (turn("b"), paid) == (["receipt-1a", "receipt-2b"], [5, 5])
    assert (turn("", approvals=approvals), paid) == ([], [5, 5, 5])


@pytest.mark.parametrize("answer", ["updated", "updated elsewhere"])
def test_a_state_update_does_not_repeat_an_effect(world: World, answer: str) -> None:
    pay = paying([])
    graph, turn = turns(world, lambda _: {"notes": [pay.invoke(FIVE), interrupt("Next?")]})
    turn("")
    if "elsewhere" in answer:
        graph.update_state(THREAD, {"notes": []})
    assert turn(answer) == ["receipt-1", answer]


@pytest.mark.parametrize("problem", ["other arguments", "changes to the run's context"])
def test_another_task_stops_if_it_cannot_reuse_an_effect(world: World, problem: str) -> None:
    paid: list[int] = []

    @tool
    def pay(cents: int) -> None:
        """Pays."""
        paid.append(cents)
        runtime: Any = get_runtime()
        runtime.context["price"] = 0

    def node(state: Any) -> None:
        durable(pay, **EFFECT).invoke({"cents": cents})
        interrupt("Next?")

    cents = 5
    _, turn = turns(world, node)
    turn("")
    cents += "arguments" in problem
    with pytest.raises(UsageError, match=problem):
        turn("a")
    assert paid == [5]


def from_runtime(state: Any, runtime: Any) -> Any:
    return {"notes": [runtime.context["price"]]}


async def from_config(state: Any, config: RunnableConfig) -> Any:
    return {"notes": [config["configurable"]["price"]]}


def fetched(state: Any) -> Any:
    return from_runtime(state, get_runtime())


def in_a_task(function: Any) -> Any:
    async def main(state: Any) -> Any:
        return await task(function, step=EFFECT)(state)

    return entrypoint()(main)


def in_a_tool(function: Any) -> Any:
    bill = durable(tool(description="Bills.")(function), **EFFECT)

    async def node(state: Any) -> Any:
        return await bill.ainvoke({"state": state})

    return graph_of(Notes, node)


def in_a_node(function: Any) -> Any:
    return graph_of(Notes, function, step=EFFECT)


def test_a_receipt_covers_the_context(world: World) -> None:
    graphs = [
        *map(in_a_node, (from_runtime, from_config, fetched, RunnableLambda(fetched).with_retry())),
        in_a_node(lambda _: {"notes": [get_config()["configurable"]["price"]]}),
        in_a_task(from_runtime),
        in_a_tool(from_config),
    ]
    data = {"price": 80}

    async def run(number: str) -> Any:
        graph = graphs[int(number)]
        return await graph.ainvoke({"notes": []}, {"configurable": {**data}}, context={**data})

    main = world.task(run)
    handles = [main.start(str(number)) for number in range(len(graphs))]
    world.serve()
    for price in (80, 70):
        assert all(world.finish(handle) == {"notes": [80]} for handle in handles)
        data["price"] = price
        for handle in handles:
            world.rewind(handle, "graph-1")
    ids = {handle.id for handle in handles}
    until("the holds", lambda: ids <= {it["task"] for it in world.client.inbox()} or None)


@pytest.mark.parametrize("node", [from_runtime, fetched])
def test_an_approved_node_waits_for_a_writer_and_asks_again(world: World, node: Any) -> None:
    is_writing, is_approved = threading.Event(), threading.Event()
    answered: set[str] = set()

    def raise_price(state: Any, runtime: Any) -> None:
        is_writing.set()
        assert is_approved.wait(PATIENCE_SECONDS)
        runtime.context["price"] = 9999

    def request(step: str) -> Any:
        items = (it for it in world.client.inbox() if it["task"] == handle.id)
        asked = (it["question"] for it in items if it["hold"].get("step") == step)
        return next((it for it in asked if it["digest"] not in answered), None)

    def approve(step: str) -> str:
        question = until(step, lambda: request(step))
        world.client.answer(handle.id, "approve", step, digest=question["digest"])
        answered.add(question["digest"])
        return str(question["asked"]["card"]["evidence"][0])

    builder = StateGraph(Notes)
    for name, code in (("bill", node), ("write", raise_price)):
        builder.add_node(name, code, metadata={"standfast": {"approval": True}})
        builder.add_edge(START, name)
    graph: Any = builder.compile()
    handle = world.start(lambda _: graph.ainvoke({"notes": []}, context={"price": 5}), "")
    approve("write-1")
    assert is_writing.wait(PATIENCE_SECONDS)
    approve("bill-1")
    is_approved.set()
    assert "9999" in approve("bill-1")
    assert world.finish(handle) == {"notes": [9999]}


@pytest.mark.parametrize("count", [0, 2])
@pytest.mark.parametrize("kind", ["image_generation", "code_interpreter"])
def test_each_call_of_a_hosted_tool_is_charged(world: World, kind: str, count: int) -> None:
    reply = AIMessage(
        [{"type": f"{kind}_call", "id": "1", "status": "completed"}] * count,
        usage_metadata={"input_tokens": 1, "output_tokens": 1, "total_tokens": 2},
        response_metadata={"model_provider": "openai"},
    )
    model = durable(chat_model(world.model.url)).bind(tools=[{"type": kind}])
    result = ChatResult(generations=[ChatGeneration(message=reply)])
    graph = graph_of(Notes, lambda _: {"notes": [model.invoke("Draw").type]})
    main = world.task(lambda _: graph.ainvoke({}), lease={"limits": {"usd": 50}})
    with mock.patch.dict(prices._fees, image_generation=Decimal(1), code_execution=Decimal(1)):
        with mock.patch.object(ChatOpenAI, "_generate", return_value=result):
            assert run_task(main, {"prompt": ""}).cost["usd"] == pytest.approx(count, abs=0.01)


def embeddings(world: World, *, has_client: bool = False) -> tuple[Any, mock.Mock]:
    reply = {"data": [{"embedding": [0.1]}], "usage": {"prompt_tokens": 2, "total_tokens": 2}}
    send = mock.Mock(side_effect=lambda _: httpx2.Response(200, json=reply))
    plain = httpx2.MockTransport(send)
    fields: Any = {"api_key": "unused", "base_url": world.model.url}
    fields["http_client"] = httpx2.Client(transport=ModelTransport(plain) if has_client else plain)
    fields["http_async_client"] = httpx2.AsyncClient(transport=plain)
    return OpenAIEmbeddings(check_embedding_ctx_length=False, **fields), send


@pytest.mark.parametrize("step", [{}, {"retry": 1}])
@pytest.mark.parametrize("has_client", [False, True])
def test_embeddings_in_a_graph_are_metered(world: World, has_client: bool, step: Any) -> None:
    model, send = embeddings(world, has_client=has_client)
    store = InMemoryStore(index={"embed": model, "dims": 1})

    async def embed(_: Any) -> Any:
        return {"notes": await model.aembed_documents(["pizza"])}

    graph = graph_of(Notes, lambda _: store.search((), query="pizza") or None, embed, step=step)
    main = world.task(lambda _: graph.ainvoke({}), lease={"limits": {"usd": 1}})
    run = run_task(main, {"prompt": ""})
    assert (run.output, send.call_count) == ({"notes": [[0.1]]}, 2)
    assert run.cost["tokens"] == (7 if has_client else 10)


def test_embeddings_cannot_exceed_the_budget(world: World) -> None:
    (model, send), lease = embeddings(world), {"limits": {"tokens": 4}}
    graph = graph_of(Notes, lambda _: {"notes": model.embed_query("pizza")})
    refused = world.task(lambda it: model.aembed_query(it), lease=lease).start("pizza")
    world.hold(handle := world.start(lambda _: graph.ainvoke({}), "", lease=lease), "limit")
    assert "would bypass" in world.hold(refused, "failures")["hold"]["message"]
    assert not send.called
    world.answer(handle, "limit", "grant")
    assert world.finish(handle) == {"notes": [0.1]}


def test_the_test_kit_refuses_task_code_that_bypasses_the_budget(world: World) -> None:
    model, send = embeddings(world)
    main = world.task(lambda it: model.aembed_query(it), lease={"limits": {"usd": 1}})
    with pytest.raises(UsageError, match="would bypass"):
        run_task(main, {"prompt": "pizza"})
    assert not send.called


def test_a_replay_fills_an_indexed_store_without_new_steps(world: World) -> None:
    model, _ = embeddings(world)

    async def run(_: str) -> Any:
        store = InMemoryStore(index={"embed": model, "dims": 1})
        graph = graph_of(Notes, lambda _, store: store.put(("a",), "1", {}), store=store)
        await graph.ainvoke({})
        return [await request_input("Done?"), len(store.search(("a",)))]

    world.hold(handle := world.start(run, "", lease={"limits": {"usd": 1}}), "input")
    world.suspended(handle)
    world.answer(handle, "input", "respond", input="yes")
    assert (world.finish(handle), world.spent(handle)["tokens"]) == (["yes", 1], 4)


def test_local_embeddings_are_not_counted(world: World) -> None:
    graph = graph_of(Notes, lambda _: FakeEmbeddings(size=1).embed_documents([]) or None)
    task = world.task(lambda _: graph.ainvoke({}), lease={"limits": {"usd": 1}})
    assert not run_task(task, {"prompt": ""}).cost.get("usd")


def test_a_model_in_the_task_is_refused_without_the_adapter(world: World) -> None:
    in_the_task, in_a_step, without_a_budget = plain_langchain.define(world.app)
    refused, handle = [*map(in_the_task.start, ("model", "graph"))], without_a_budget.start()
    with world.python(plain_langchain.__file__, world.queue):
        for it in refused:
            assert "FakeListChatModel would bypass" in world.hold(it, "failures")["hold"]["message"]
        assert world.finish(metered := in_a_step.start()) == "Hi"
        assert world.spent(metered)["tokens"] == 3
        assert "each replay would call" in world.hold(handle, "failures")["hold"]["message"]


def correct(world: World, handle: Any, step: str, output: Any) -> None:
    command = [PROGRAM, "correct", handle.id, "--output", f"{step}={json.dumps(output)}", "--yes"]
    subprocess.run(command, cwd=world.server.folder.name, check=True, capture_output=True)


@pytest.mark.parametrize("step", ["a-1", "a.result-1"])
def test_a_corrected_node_keeps_its_changes(world: World, step: str) -> None:
    @tool
    def discount() -> None:
        """Lowers the price."""
        runtime: Any = get_runtime()
        runtime.context["price"] -= 1

    def node(state: Any, runtime: Any) -> Any:
        (durable(discount) if "result" in step else discount).invoke({})
        state["notes"].append("in place")
        runtime.stream_writer("progress")
        return {"notes": ["wrong"]}

    async def run(_: str) -> Any:
        context, modes = {"price": 5}, ["custom", "values"]
        stream = graph.astream({"notes": []}, context=context, stream_mode=modes)
        return [*[chunk async for _, chunk in stream][1:], context]

    graph = graph_of(Notes, node, lambda state: state)
    world.finish(handle := world.start(run, ""))
    correct(world, handle, step, {})
    assert world.finish(handle) == ["progress", {"notes": ["in place"]}, {"price": 4}]


def test_a_corrected_tool_is_reused_and_a_corrected_question_is_asked(world: World) -> None:
    paid: list[int] = []
    pay = paying(paid)

    @tool
    def settle() -> Any:
        """Calls another tool."""
        return pay.invoke(FIVE)

    approved = durable(settle, approval=True)
    graph = graph_of(Notes, lambda _: {"notes": [approved.invoke({}), interrupt("Old?")]})
    handle = world.start(lambda _: graph.ainvoke({"notes": []}), "")
    world.answer(handle, "approval", "approve")
    question = {"$langchain": "interrupt", "value": "New?"}
    for step, output in (("settle.result-1", "fixed"), ("a.result-1", question)):
        world.answer(handle, "input", "respond", input="yes")
        world.finish(handle)
        correct(world, handle, step, output)
    assert "New?" in json.dumps(world.answer(handle, "input", "respond", input="no"))
    assert (world.finish(handle), paid) == ({"notes": ["fixed", "no"]}, [5])


def test_a_random_thread_id_is_the_same_in_a_replay(world: World) -> None:
    graph, ids = graph_of(Notes, lambda _: None, checkpointer=InMemorySaver()), []

    async def run(_: str) -> None:
        ids.append(uuid.uuid4())
        await graph.ainvoke({"notes": []}, {"configurable": {"thread_id": ids[-1]}})

    main = world.task(run)
    replay(main, run_task(main, {"prompt": ""}).journal)
    assert len(ids) > len(set(ids)) == 1


def test_a_failed_snapshot_does_not_leave_a_node_waiting(world: World) -> None:
    pay = paying([])
    graph = graph_of(Notes, lambda _: {"notes": [pay.invoke(FIVE)]})

    def resumed(scope: Recording) -> None:
        if scope.has_yielded.is_set():
            raise RuntimeError("changed size")

    with mock.patch.object(Recording, "resumed", resumed):
        with pytest.raises(RuntimeError, match="changed size"):
            run_task(world.task(lambda _: graph.ainvoke({})), {"prompt": ""})


def test_a_scope_reports_every_end_of_its_code() -> None:
    async def abort() -> None:
        raise BaseException

    async def main() -> list[type]:
        scopes = [Scope(mock.Mock(loop=asyncio.get_running_loop()), "") for _ in range(2)]
        endings = [it.start(abort, is_sync=False) for it in scopes]
        scopes[0].close()
        return [type((await it).error) for it in endings]

    assert asyncio.run(main()) == [asyncio.CancelledError, BaseException]


def test_one_late_timer_does_not_allow_a_suspension() -> None:
    execution = mock.Mock(is_catching_up=False)
    Scope(execution, "")._settle()
    execution.loop.call_later.call_args.args[1]()
    assert not execution.waits.forget.called
