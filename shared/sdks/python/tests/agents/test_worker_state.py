"""A tool's change to the worker's state fails its first run if the task depends on it."""

import asyncio
import heapq
import os
import queue
import threading
from typing import Any

import httpx
import other_module
import pytest
from langchain_core.language_models import FakeListChatModel
from langgraph.types import interrupt
from test_contexts import use
from test_langchain import graph_of

from standfast import App
from standfast._agents import closures
from standfast.langgraph import MessagesState, durable
from standfast.testing import crash_test, run_task
from world import World


class Shop:
    sales = 0

    def __init__(self) -> None:
        self.price = 100

    def discount(self, _: Any) -> None:
        self.price -= 1


SHOP = Shop()
JOBS: list[Any] = []
ORDERS = {"a": {"due": 5}}
LARGE = dict.fromkeys(range(10_000), 0)
RATES: dict[int, int] = {}
RATE_CACHE: dict[int, int] = {}
FEE_CACHE: dict[int, int] = {}
client: Any = None
page_token = ""
token_balance = 100
PENDING: queue.Queue[int] = queue.Queue()


async def background_job(_: Any) -> None:
    JOBS.append(asyncio.create_task(asyncio.sleep(0)))


def helper(_: Any) -> None:
    other_module.set_price(other_module.price - 1)


def module_attribute(_: Any) -> None:
    other_module.price -= 1


def local_import(_: Any) -> None:
    from other_module import price, set_price

    set_price(price - 1)


def alias(_: Any) -> None:
    for order in ORDERS.values():
        order["due"] += 1


def class_attribute(_: Any) -> None:
    Shop.sales += 1


def large(_: Any) -> None:
    LARGE[7] += 1


ACTIONS = {"sale": [class_attribute]}


def dispatch(name: Any) -> None:
    ACTIONS[name or "sale"][0](None)


def spend(_: Any) -> None:
    global token_balance
    token_balance -= 1


def failing(_: Any) -> None:
    JOBS.append(1)
    raise ValueError


def summary() -> str:
    """Reads the worker's state."""
    numbers = [other_module.price, SHOP.price, Shop.sales, LARGE[7], token_balance]
    return str([JOBS, ORDERS, RATE_CACHE, page_token, numbers])


def run(tool: Any) -> None:
    async def main() -> str:
        await use("tool", None, tool)
        return summary() + str(client)

    run_task(App().task(main))


WRITERS = [background_job, helper, module_attribute, local_import, alias, class_attribute, large]


@pytest.mark.parametrize("tool", [*WRITERS, dispatch, spend, failing, SHOP.discount])
def test_a_change_that_the_task_reads_is_refused(tool: Any) -> None:
    with pytest.raises(Exception, match=f"{tool.__name__} changed `.* summary reads it"):
        run(tool)


def test_a_change_that_another_tool_reads_is_refused(world: World, agent: Any) -> None:
    def discount() -> None:
        helper(None)

    prompt = world.model.script([("discount", {})], "Done")
    handle = world.start(agent(discount, summary), prompt)
    assert "discount changed `price`" in world.hold(handle, "failures")["hold"]["message"]
    assert len(world.model.requests[prompt]) == 1


def test_a_change_after_a_model_call_of_a_node_is_refused() -> None:
    model = durable(FakeListChatModel(responses=["Hi"]))

    def draft(state: Any) -> None:
        JOBS.append(model.invoke("Hello").text)

    graph = graph_of(MessagesState, draft, lambda _: {"messages": summary()})

    def main() -> None:
        graph.invoke({"messages": []})

    with pytest.raises(Exception, match="draft changed `JOBS`"):
        run_task(App().task(main))


def test_a_change_that_a_node_reads_again_after_an_interrupt_is_refused() -> None:
    def ask(state: Any) -> None:
        Shop.sales += 1
        interrupt(f"Confirm sale {Shop.sales}")

    graph = graph_of(MessagesState, ask)

    def main() -> None:
        graph.invoke({"messages": []})

    with pytest.raises(Exception, match=r"ask changed `Shop\.sales`.* ask reads it"):
        run_task(App().task(main))


def test_caches_clients_and_unused_writes_are_allowed(caplog: Any) -> None:
    def tool(context: Any) -> None:
        global client
        client = client or threading.Lock()
        FEE_CACHE[len(FEE_CACHE)] = 1
        if context:
            JOBS.clear()

    run(tool)
    assert not caplog.text


def test_a_cache_or_token_that_other_code_reads_is_a_warning(caplog: Any) -> None:
    def fetch(_: Any) -> None:
        global page_token
        RATE_CACHE[len(RATE_CACHE)] = 1
        page_token += "next"

    run(fetch)
    assert "fetch changed `RATE_CACHE`" in caplog.text
    assert "fetch changed `page_token`" in caplog.text


def test_an_item_of_a_large_table_belongs_to_the_worker() -> None:
    shops = {n: Shop() for n in range(closures.ITEMS_MAX + 1)}

    async def main(number: int) -> None:
        shop = shops[number]

        def sell(_: Any) -> None:
            shop.price = 80

        await use("sell", None, sell)

    with pytest.raises(Exception, match=r"sell changed `shop\.price`"):
        run_task(App().task(main), {"number": 7})


def test_a_value_that_only_its_tool_reads_is_a_warning(caplog: Any) -> None:
    async def main() -> None:
        def rate(_: Any) -> int:
            return RATES.setdefault(len(RATES), 1)

        await use("rate", None, rate)

    run_task(App().task(main))
    assert "rate changes `RATES`" in caplog.text


def test_a_change_of_unknown_origin_is_a_warning(caplog: Any) -> None:
    JOBS.clear()
    run(lambda _: heapq.heappush(JOBS, 1))
    assert "may change `JOBS`" in caplog.text


@pytest.mark.parametrize(
    ("tool", "warning"),
    [
        (lambda _: PENDING.put(1), "may change `PENDING`"),
        (lambda _: os.environ.update(SHOP_REGION="eu"), "may change `os.environ`"),
        (lambda _: globals().update(token_balance=1), "cannot check whether"),
    ],
)
def test_opaque_changes_are_warnings(
    tool: Any, warning: str, caplog: Any, monkeypatch: Any
) -> None:
    monkeypatch.setenv("SHOP_REGION", "us")
    run(tool)
    assert warning in caplog.text


@pytest.mark.parametrize("limit", ["ITEMS_MAX", "OBJECTS_MAX"])
def test_variables_beyond_the_search_limits_are_restored(limit: str, monkeypatch: Any) -> None:
    async def main() -> int:
        price = 100

        def discount() -> None:
            nonlocal price
            price -= 20

        actions: Any = [*([n] for n in range(20)), [discount]]
        await use("act", None, lambda _: actions[-1][0]())
        await use("pause", None, str)
        return price

    monkeypatch.setattr(closures, limit, 10)
    monkeypatch.setattr(closures, "_in_large_containers", {})
    assert crash_test(App().task(main)).output == 80


@pytest.mark.parametrize("setting", ["headers", "cookies"])
def test_a_changed_setting_of_a_client_is_a_warning(setting: str, caplog: Any) -> None:
    def log_in(context: Any) -> None:
        getattr(context[setting], setting)["authorization"] = "new-secret"

    async def main() -> None:
        with httpx.Client(verify=False, headers={"authorization": "old"}) as client:
            await use("look", {setting: client}, str)
            assert not caplog.text
            await use("log_in", {setting: client}, log_in)

    run_task(App().task(main))
    assert "(a Client) has changed" in caplog.text
    assert "new-secret" not in caplog.text
