"""A budget counts the plain LangChain models of a step, but never twice."""

from typing import Any

import pytest
from langchain_core.caches import InMemoryCache
from test_langchain import Notes, graph_of
from test_langgraph_guards import embeddings

from harness import until
from langchain_cases import chat_model
from standfast import current_attempt
from standfast.langgraph import durable
from standfast.testing import run_task
from world import World

LEASE = {"limits": {"usd": 1}}


def cost(world: World, step: Any, prompt: str = "") -> Any:
    return run_task(world.task(step, lease=LEASE), {"prompt": prompt}).cost


@pytest.mark.parametrize("method", ["invoke", "ainvoke", "stream", "cached"])
def test_a_plain_chat_model_costs_as_much_as_a_durable_one(world: World, method: str) -> None:
    model = chat_model(world.model.url, cache=InMemoryCache() if method == "cached" else None)

    @world.app.step
    async def ask(prompt: str) -> None:
        if method == "stream":
            list(model.stream(prompt))
        elif method == "invoke":
            model.invoke(prompt)
        else:
            for _ in range(2 if method == "cached" else 1):
                await model.ainvoke(prompt)

    reference, prompt = durable(chat_model(world.model.url)), world.model.script("Hi")
    expected = cost(world, (reference | (lambda _: None)).ainvoke, prompt)
    assert expected["usd"] and cost(world, ask, prompt) == expected


@pytest.mark.parametrize("own", ["none", "report", "free", "estimate", "estimate of the call"])
def test_embeddings_count_unless_the_step_has_its_own_cost(world: World, own: str) -> None:
    model, _ = embeddings(world)
    estimate: Any = {"cost": {"usd": 0.5}}

    def embed(text: str) -> None:
        model.embed_query(text)
        if own in ("report", "free"):
            current_attempt().cost(usd=0.5 if own == "report" else 0)

    step = world.app.step(**estimate if own == "estimate" else {})(embed)
    step, text = step.options(**estimate) if "call" in own else step, "word" * 1000
    world.finish(handle := world.start(step, text, lease=LEASE))
    for spent in (world.spent(handle), cost(world, step, text)):
        assert float(spent.get("usd", 0)) == {"none": 0.0001, "free": 0}.get(own, 0.5)
        assert spent["tokens"] == 1000


def test_an_unknown_price_fails_a_step_under_a_dollar_limit(world: World) -> None:
    model, _ = embeddings(world)
    model.model = "unlisted"

    @world.app.step
    async def embed(text: str) -> None:
        await model.aembed_documents(chunk_size=1, texts=iter([text]))

    with pytest.raises(Exception, match=r"`unlisted` has no known price.*set_price"):
        cost(world, embed, "pizza")


def test_a_loop_in_a_step_stops_at_the_budget(world: World) -> None:
    model, send = embeddings(world)

    @world.app.step
    def embed(text: str) -> None:
        while send.call_count < 4:
            model.embed_query(text)

    world.hold(handle := world.start(embed, "pizza", lease={"limits": {"tokens": 5}}), "limit")
    assert send.call_count == 3
    world.answer(handle, "limit", "grant")
    world.finish(handle)
    assert world.spent(handle)["tokens"] == 8


def test_the_budget_does_not_interrupt_an_effect(world: World) -> None:
    model, send = embeddings(world)

    @world.app.step(effect="irreversible")
    def embed(text: str) -> None:
        for _ in range(4):
            model.embed_query(text)

    handle = world.start(embed, "pizza", lease={"limits": {"tokens": 5}})
    until("the charge", lambda: world.spent(handle).get("tokens"))
    assert (send.call_count, world.spent(handle)["tokens"]) == (4, 8)


@pytest.mark.parametrize("kind", ["chat", "embedding"])
def test_a_grant_does_not_repeat_an_effect_before_a_model_call(world: World, kind: str) -> None:
    chat, (model, _), sent = durable(chat_model(world.model.url)), embeddings(world), []

    def node(_: Any) -> None:
        sent.append(1)
        (chat.invoke if kind == "chat" else model.embed_query)("pizza")

    graph = graph_of(Notes, node, step={"effect": "irreversible"})
    handle = world.start(lambda _: graph.ainvoke({}), "", lease={"limits": {"tokens": 4}})
    world.answer(handle, "limit", "grant")
    world.hold(handle, "uncertain_effect")
    assert sent == [1]
