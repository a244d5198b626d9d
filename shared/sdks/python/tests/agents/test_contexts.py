"""The changes that tools make to a run's context, and the types of their results."""

import asyncio
import copy
import enum
import functools
import io
import json
import math
import random
import threading
from argparse import Namespace
from collections import Counter, defaultdict, deque
from dataclasses import dataclass, field
from datetime import date
from decimal import Decimal
from types import SimpleNamespace
from typing import Any

import pytest
from pydantic import BaseModel, PrivateAttr, SecretStr

from harness import PATIENCE_SECONDS
from standfast import App, StepFailed, TaskBlocked, current_attempt
from standfast._agents.covers import running_on
from standfast._agents.failures import Declined
from standfast._agents.results import pack_result, unpack_result
from standfast._agents.runs import ToolCall, call_tool
from standfast._codec.comparison import is_same
from standfast.testing import crash_test, replay, run_task
from world import World

CACHE: list[str] = []
SHOPS: dict[str, Any] = {}


class Size(enum.Enum):
    SMALL = 1


class Line(BaseModel):
    name: str
    count: int = 1
    _note: str = PrivateAttr("")


class Account:
    def __init__(self, balance: float) -> None:
        self.balance = balance


@dataclass(slots=True)
class Cart:
    total: int = 100
    lines: list[Any] = field(default_factory=list)
    more: dict[Any, Any] = field(default_factory=dict)


async def use(name: str, context: Any, function: Any, **options: Any) -> Any:
    async def body(_: Any) -> Any:
        with running_on(call.copy, ctx := SimpleNamespace(deps=context), "deps"):
            is_async = asyncio.iscoroutinefunction(function)
            return await (function(ctx.deps) if is_async else asyncio.to_thread(function, ctx.deps))

    is_blocking = not asyncio.iscoroutinefunction(function)
    call = ToolCall(f"{name}-1", name, {}, options, context=context, is_blocking=is_blocking)
    call.code, call.received = function, {"deps": context}
    return await call_tool(call, {}, body)


def replayed(world: World, work: Any) -> Any:
    """Returns the result of `work`, which must be the same in the first run and in a replay."""
    seen = []

    async def run(_: str) -> None:
        seen.append(await work())
        await use("pause", None, str, approval=True)

    handle = world.start(run, "")
    world.hold(handle, "approval")
    world.suspended(handle)
    world.answer(handle, "approval", "approve")
    world.finish(handle)
    assert len(seen) > 1
    assert is_same(seen[0], seen[-1]), seen
    return seen[-1]


def test_changes_keep_types_aliases_and_live_objects(world: World) -> None:
    lock = threading.Lock()

    def change(cart: Cart) -> None:
        with cart.more["lock"]:
            cart.lines[0].count, cart.lines[0]._note = 3, "gift"
        cart.lines.insert(0, new := Line(name="milk"))
        cart.more |= {"last": new, (1, 2): Account(math.nan), "guard": lock, "cart": cart}
        cart.more["recent"].append((date(2026, 1, 2), Size.SMALL, Decimal("1.50")))
        cart.more["groups"] = defaultdict(list, a=[Counter("aab"), {1}])
        cart.more["cache"].append("once")

    async def work() -> Cart:
        more = {"lock": lock, "recent": deque([1, 2], 2), "cache": CACHE}
        await use("change", cart := Cart(1, [tea := Line(name="tea")], more), change)
        assert cart.lines[1] is tea
        return cart

    CACHE.clear()
    cart = replayed(world, work)
    assert cart.more["last"] is cart.lines[0]
    assert cart.more["cart"] is cart
    assert (cart.more["guard"], cart.lines[1]._note, CACHE) == (lock, "gift", ["once"])


def shuffle(root: dict[Any, Any], seed: int) -> None:
    dice = random.Random(seed)
    for _ in range(6):
        found: list[Any] = [root]
        for it in found:
            children = it.values() if isinstance(it, dict) else it
            found += [child for child in children if isinstance(child, (dict, list))]
        target = dice.choice(found)
        new: Any = dice.choice([[], {}, [1, 1], 1, 1.0, True, None, "a"])
        if isinstance(target, dict):
            moved = target.pop(dice.choice("abcdef"), new)
            target[dice.choice("abcdef")] = moved
        else:
            start = dice.randrange(3)
            target[start : start + dice.randrange(3)] = [new] * dice.randrange(3)
            target[:] = target[:: dice.choice([1, -1])]


def test_random_changes_are_restored(world: World) -> None:
    start = [{"a": [1, {"b": []}], "b": {}} for _ in range(60)]

    def change(roots: Any) -> None:
        for seed, root in enumerate(roots):
            shuffle(root, seed)

    async def work() -> str:
        roots = copy.deepcopy(start)
        await use("first", roots, change)
        await use("second", roots, change)
        return repr(roots)

    assert replayed(world, work) != repr(start)


def test_parallel_tools_and_hooks_change_a_context_once(world: World) -> None:
    async def work() -> Cart:
        cart, everyone, first = Cart(), asyncio.Barrier(3), asyncio.Event()

        async def one(name: str) -> None:
            async def add(cart: Cart) -> None:
                cart.total += 1
                await everyone.wait()
                if name != "a":
                    await first.wait()
                cart.lines.append(name)
                cart.total += 1

            await use(name, cart, add)
            cart.total += 10
            cart.lines.append(f"after {name}")
            first.set()

        await asyncio.gather(*map(one, "abc"))
        return cart

    cart = replayed(world, work)
    assert (cart.total, len(cart.lines)) == (136, 6)


def test_a_tool_that_runs_again_after_its_sibling_counts_once(world: World) -> None:
    async def run(_: str) -> Any:
        cart, started = Cart(), asyncio.Event()

        async def flaky(cart: Cart) -> None:
            cart.total += 1
            cart.more.setdefault("by", []).append("flaky")
            started.set()
            if current_attempt().number == 1:
                raise OSError("reset")

        async def steady(cart: Cart) -> None:
            await started.wait()
            cart.total += 10
            cart.more["by"].append("steady")

        await asyncio.gather(use("flaky", cart, flaky, retry=1), use("steady", cart, steady))
        return [cart.total, cart.more]

    handle = world.start(run, "")
    with pytest.raises(TaskBlocked):
        world.finish(handle)
    world.suspended(handle)
    world.retry(handle)
    assert world.finish(handle) == [111, {"by": ["steady", "flaky"]}]


def test_threads_that_change_a_context_run_alone(world: World) -> None:
    def add(cart: Cart) -> None:
        cart.lines.append(step := current_attempt().step)
        if (step, current_attempt().number) == ("a-1", 1):
            raise OSError("reset")

    async def work() -> Any:
        cart = Cart()
        await asyncio.gather(*(use(name, cart, add, retry={"backoff": "1ms"}) for name in "abc"))
        return cart.lines

    assert replayed(world, work) == ["a-1", "b-1", "c-1"]


def test_threads_with_a_frozen_context_stay_parallel(world: World) -> None:
    both = threading.Barrier(2, timeout=PATIENCE_SECONDS)

    @dataclass(frozen=True)
    class Quote:
        total: int

    async def run(_: str) -> Any:
        quote = Quote(100)
        calls = (use(name, quote, lambda it: it.total + both.wait()) for name in "ab")
        return sorted(await asyncio.gather(*calls))

    assert world.finish(world.start(run, "")) == [100, 101]


def test_a_change_by_an_unknown_step_is_not_repeated(world: World) -> None:
    async def run(_: str) -> Any:
        cart, both = Cart(), asyncio.Barrier(2)

        async def append() -> None:
            cart.lines.append("tea")

        async def add(_: Cart) -> None:
            await both.wait()
            await asyncio.create_task(append())
            await both.wait()
            if current_attempt().step == "a-1":
                raise OSError("reset")

        await asyncio.gather(*(use(name, cart, add, retry={"backoff": "1ms"}) for name in "ab"))

    with pytest.raises(TaskBlocked, match="a-1 and b-1 ran together"):
        world.finish(world.start(run, ""))


def test_a_framework_reverts_only_the_retried_tool(world: World, agent: Any) -> None:
    async def run(prompt: str) -> Any:
        names, both = list[str](), asyncio.Barrier(2)

        async def add(name: str) -> None:
            if is_first := current_attempt().number == 1:
                await both.wait()
            names.append(name)
            if is_first:
                await both.wait()
            if is_first and name == "a":
                raise OSError("reset")

        await agent(add, tool_steps={"add": {"retry": {"backoff": "1ms"}}})(prompt)
        return names

    prompt = world.model.script([("add", {"name": name}) for name in "ab"], "done")
    assert world.finish(world.start(run, prompt)) == ["b", "a"]


def test_only_the_last_attempts_changes_stay(world: World) -> None:
    def decline(cart: Cart) -> None:
        cart.total -= 20
        cart.lines.append(number := current_attempt().number)
        raise OSError("reset") if number == 1 else Declined("sold out")

    async def work() -> Cart:
        with pytest.raises(StepFailed, match="sold out"):
            await use("decline", cart := Cart(), decline, retry={"backoff": "1ms"})
        return cart

    assert replayed(world, work) == Cart(80, [2])


def test_a_context_that_outlives_a_replay_is_not_changed_twice(world: World) -> None:
    cart = Cart()
    replayed(world, lambda: use("add", cart, lambda it: it.lines.append("tea")))
    assert cart.lines == ["tea"]


def test_a_receipt_restores_changes_and_an_undo_gets_the_result(world: World) -> None:
    booked, cancelled = [], []

    @world.app.step
    def cancel(booking: str) -> None:
        cancelled.append(booking)

    def book(cart: Cart) -> str:
        booked.append(1)
        cart.lines.append("room")
        return "booking 4"

    async def run(_: str) -> Any:
        await use("begin", None, str)
        cart = Cart(lines=list(range(10_000)))
        return [await use("book", cart, book, effect="checkable", undo=cancel), len(cart.lines)]

    handle = world.start(run, "")
    for undo in ([], ["book-1"]):
        assert (world.finish(handle), booked) == (["booking 4", 10_001], [1])
        world.rewind(handle, "begin-1", undo=undo)
    assert (world.finish(handle), cancelled) == (["booking 4", 10_001], ["booking 4"])
    assert len(json.dumps(world.client.step(handle.id, "book-1")["output"])) < 300


def test_a_change_that_cannot_be_recorded_fails_the_first_run(world: World) -> None:
    changes = {
        "lock": lambda it: it.update(lock=threading.Lock()),
        "key": lambda it: it.update(key=SecretStr("hidden")),
        "file": lambda it: it["file"].write("text"),
        "options": lambda it: setattr(it["options"], "price", 80),
    }

    async def work() -> None:
        for name, change in changes.items():
            with pytest.raises(StepFailed, match=rf"cannot be recorded.*context\['{name}'\]"):
                await use(name, {"file": io.StringIO(), "options": Namespace(price=100)}, change)

    world.finish(world.start(lambda _: work(), ""))


def test_the_variables_of_helpers_defaults_and_partials_are_restored(world: World) -> None:
    async def work() -> Any:
        late: Line
        total, first, second, cart = 0, list[int](), list[int](), Cart()

        def helper() -> None:
            nonlocal total, late
            total, late = total + 1, Line(name="tea")

        def change(given: list[int], _: Any, default: list[int] = second) -> None:
            helper()
            for items in (given, default, cart.lines):
                items.append(number := current_attempt().number)
            if number == 1:
                raise OSError("reset")

        await use("change", cart, functools.partial(change, first), retry={"backoff": "1ms"})
        return total, late, first, second, cart.lines

    assert replayed(world, work) == (1, Line(name="tea"), [2], [2], [2])


def test_parallel_tools_with_overlapping_variables_count_once(world: World) -> None:
    async def work() -> Any:
        left, right, everyone = list[int](), list[int](), asyncio.Barrier(3)

        def adding(*lists: list[int]) -> Any:
            async def add(_: Any) -> None:
                await everyone.wait()
                for items in lists:
                    items.append(len(items))

            return add

        tools = {"a": adding(left), "b": adding(right), "c": adding(left, right)}
        await asyncio.gather(*(use(name, None, tool) for name, tool in tools.items()))
        return left, right

    assert replayed(world, work) == ([0, 1], [0, 1])


@functools.cache
def shared_counter() -> Any:
    count = 0

    def add(_: Any) -> int:
        nonlocal count
        count += 1
        return count

    return add


def test_the_workers_variables_are_not_recorded(world: World) -> None:
    shared_counter.cache_clear()
    world.finish(handle := world.start(lambda _: use("add", None, shared_counter()), ""))
    assert world.client.step(handle.id, "add-1")["output"] == 1


def test_a_private_connection_is_opened_again(world: World) -> None:
    def connect(account: Any) -> None:
        account._connection, account._is_open, account.balance = threading.Lock(), True, 7

    async def work() -> Any:
        await use("connect", account := Account(1), connect)
        return account.balance, hasattr(account, "_is_open") == hasattr(account, "_connection")

    assert replayed(world, work) == (7, True)


def test_a_public_connection_has_to_be_a_cached_property(world: World) -> None:
    class Lazy(Account):
        db = functools.cached_property(lambda _: threading.Lock())

    def connect(account: Any) -> None:
        account.db, account.balance = getattr(account, "db", None) or threading.Lock(), 7

    async def work() -> Any:
        with pytest.raises(StepFailed, match=r"cannot be recorded.*cached_property"):
            await use("eager", Account(1), connect)
        await use("lazy", account := Lazy(1), connect)
        return account.balance

    assert replayed(world, work) == 7


@pytest.mark.parametrize("is_nested", [False, True])
def test_a_context_at_module_level_is_not_recorded(world: World, is_nested: bool) -> None:
    async def run(_: str) -> None:
        cart = SHOPS["main"]
        await use("add", [cart] if is_nested else cart, lambda _: cart.lines.append("tea"))

    SHOPS["main"] = Cart()
    world.finish(handle := world.start(run, ""))
    assert "tea" not in json.dumps(world.client.step(handle.id, "add-1").get("output"))
    assert SHOPS["main"].lines == ["tea"]


def test_the_test_kit_restores_changes_after_every_crash(world: World) -> None:
    async def add(cart: Cart) -> None:
        cart.total += 1

    async def run(_: str) -> int:
        cart = Cart()
        await asyncio.gather(*(use(name, cart, add) for name in "abc"))
        await use("last", cart, add, effect="idempotent")
        return cart.total

    assert crash_test(world.task(run), {"prompt": ""}).output == 104


@pytest.mark.parametrize(
    "value",
    [math.nan, {"a": [math.inf, 2**70]}, Line(name="a"), Account(2), (b"a", {1}), {"$python": "x"}],
)
def test_a_result_keeps_its_type(value: Any) -> None:
    stored = json.loads(json.dumps(pack_result(value), allow_nan=False))
    assert is_same(unpack_result(stored), value)


def test_a_corrected_result_replaces_the_exact_one() -> None:
    assert unpack_result(pack_result({"mean": math.nan}) | {"mean": 2}) == {"mean": 2}


@pytest.mark.parametrize("kind", [dict, SimpleNamespace])
@pytest.mark.parametrize("value", [5, "five"])
def test_a_renamed_field_does_not_lose_its_value(kind: Any, value: Any) -> None:
    def version(name: str) -> Any:
        def assign(it: Any) -> None:
            (it if kind is dict else vars(it))[name] = value

        async def main() -> None:
            await use("assign", kind(**{name: 0}), assign)

        return App().task(main)

    journal = run_task(version("due")).journal
    replay(version("due"), journal)
    with pytest.raises(Exception, match="no longer fit the task's data"):
        replay(version("owed"), journal)
