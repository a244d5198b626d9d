"""Steps that are methods, or that have injected parameters."""

from __future__ import annotations

import asyncio
import functools
import inspect
import unittest
from collections.abc import Callable
from dataclasses import dataclass
from typing import Any, cast

import standfast as sf
from function_harness import FunctionTest
from standfast.testing import crash_test, run_handler, run_task

Function = Callable[..., Any]


class Database:
    name = "db"


@dataclass
class Order:
    id: int


def by_keyword(function: Function) -> Function:
    @functools.wraps(function)
    def wrapper(*args: Any, **kwargs: Any) -> Any:
        return function(*args, db=Database(), **kwargs)

    return wrapper


def as_first(function: Function) -> Function:
    @functools.wraps(function)
    async def wrapper(*args: Any, **kwargs: Any) -> Any:
        return await function(Database(), *args, **kwargs)

    return wrapper


def as_last(function: Function) -> Function:
    @functools.wraps(function)
    def wrapper(*args: Any) -> Any:
        return function(*args, Database())

    return wrapper


def after_self(function: Function) -> Function:
    @functools.wraps(function)
    def wrapper(self: Any, *args: Any, **kwargs: Any) -> Any:
        return function(self, Database(), *args, **kwargs)

    return wrapper


def in_thread(function: Function) -> Function:
    @functools.wraps(function)
    async def wrapper(*args: Any, **kwargs: Any) -> Any:
        return await asyncio.to_thread(function, *args, **kwargs)

    return wrapper


class MethodsOnServer(FunctionTest):
    def test_retries_use_the_callers_instance_after_a_replay(self) -> None:
        class Shop:
            def __init__(self, rate: int) -> None:
                self.rate = rate

            @self.app.step(retry={"max_attempts": 2, "backoff": "100ms"})
            async def price(self, n: int) -> int:
                if sf.current_attempt().number == 1:
                    raise ConnectionError
                return self.rate * n

        @by_keyword
        @self.app.step
        async def save(total: int, db: Database = sf.INJECTED) -> str:
            return f"{total} in {db.name}"

        @self.app.task
        async def quote() -> Any:
            return await save(await Shop(7).price(3))

        self.serve(cache_size=0)
        handle = quote.start()
        self.assertEqual(self.finish(handle), "21 in db")

        by_name = self.client.start("Shop.price", {"n": 1}, queue=self.queue)
        self.assertIn("is a method", str(self.blocked(by_name)))


class Methods(unittest.TestCase):
    def setUp(self) -> None:
        self.app = sf.App()

    def test_every_kind_of_method_is_recorded_without_its_receiver(self) -> None:
        app = self.app

        class Shop:
            rate = 2

            @app.step
            def price(self, n: int) -> int:
                return self.rate * n

            @classmethod
            @app.step
            def outer(cls, n: int) -> int:
                return cls.rate * n

            @app.step
            @classmethod
            def inner(cls, n: int) -> int:
                return cls.rate * n

            @staticmethod
            @app.step
            def one(n: int) -> int:
                return n

            @app.step
            @staticmethod
            def two(n: int) -> int:
                return n

        class Outlet(Shop):
            rate = 5

            @app.step
            def price(self, n: int) -> int:
                return n

        def calls() -> list[int]:
            shop = Shop()
            unbound: Function = Shop.price
            methods = [shop.price(1), unbound(shop, 2), shop.price.options(retry=1)(n=3)]
            classes = [Shop.outer(1), Outlet().outer(1), Outlet.inner(1), shop.inner(1)]
            return [*methods, *classes, Outlet().price(1), shop.one(1), shop.two(1), Shop.two(1)]

        run = crash_test(app.task(calls))
        self.assertEqual(run.output, [2, 4, 6, 2, 5, 5, 2, 1, 1, 1, 1])
        self.assertEqual(run.output, calls())
        self.assertEqual(run.steps[0], ("Shop.price", {"n": 1}))
        self.assertEqual(list(inspect.signature(Shop().price).parameters), ["n"])

    def test_siblings_that_differ_only_in_their_instance_get_their_own_results(self) -> None:
        @dataclass
        class Shop:
            rate: int

            @self.app.step
            async def price(self, n: int) -> int:
                return self.rate * n

        async def priced(rate: int) -> tuple[int, int]:
            return rate, await Shop(rate).price(10)

        @self.app.task
        async def compare() -> list[tuple[int, int]]:
            return sorted([await one for one in asyncio.as_completed(map(priced, range(4)))])

        self.assertEqual(crash_test(compare).output, [(n, n * 10) for n in range(4)])

    def test_forms_that_need_an_instance_on_another_worker_are_refused_at_once(self) -> None:
        class Shop:
            @self.app.step
            def release(self, receipt: str) -> None: ...

            def run(self) -> None: ...

        options: list[Any] = [{"queue": "gpu"}, {"concurrency": 1}]
        for option in options:
            with self.assertRaisesRegex(TypeError, "would not have its instance"):
                self.app.step(**option)(Shop.run)
            with self.assertRaisesRegex(TypeError, "would not have its instance"):
                Shop().release.options(**option)
        with self.assertRaisesRegex(TypeError, "task .*run cannot be a method"):
            self.app.task(Shop.run)
        with self.assertRaisesRegex(TypeError, "only be called by a task"):
            self.app.step(name="book", effect="idempotent", undo=Shop().release)(lambda: None)
        with self.assertRaisesRegex(sf.Permanent, "is a method"):
            run_handler(Shop.release, {"receipt": "r"})

    def test_a_bound_method_runs_anywhere(self) -> None:
        class Shop:
            def price(self, n: int) -> int:
                return 2 * n

        price = self.app.step(queue="other")(Shop().price)
        self.assertEqual(run_handler(price, {"n": 3}).output, 6)


class Injection(unittest.TestCase):
    def setUp(self) -> None:
        self.app = sf.App()

    def test_only_the_callers_arguments_are_stored(self) -> None:
        @self.app.step
        @by_keyword
        def keyword(order: Order, db: Database = sf.INJECTED) -> str:
            return f"{order.id} {db.name}"

        @self.app.step
        @as_first
        async def first(db: Database, order: Order, suffix: str = "") -> str:
            return f"{order.id} {db.name}{suffix}"

        @self.app.step
        @as_last
        def last(order: Order, db: Database) -> str:
            return f"{order.id} {db.name}"

        @by_keyword
        @self.app.step
        async def above(order: Order, db: Database = sf.INJECTED) -> str:
            return f"{order.id} {db.name}"

        @self.app.step
        @in_thread
        def forwarded(order: Order) -> str:
            return f"{order.id} db"

        @self.app.step
        def marked(order: Order, name: str = sf.INJECTED) -> str:
            return f"{order.id} {name}"

        class Shop:
            @self.app.step
            @after_self
            def below(self, db: Database, order: Order) -> str:
                return f"{order.id} {db.name}"

            @by_keyword
            @self.app.step
            def above(self, order: Order, db: Database = sf.INJECTED) -> str:
                return f"{order.id} {db.name}"

        shop = Shop()
        steps: list[Function] = [keyword, first, last, above, forwarded, shop.below, shop.above]

        @self.app.task
        async def job() -> list[str]:
            results = [await step(order=Order(1)) for step in steps]
            results += [await keyword(Order(1)), await marked.aio(Order(1), "db")]
            return [*results, await first(order=Order(2), suffix="!")]

        run = run_task(job)
        self.assertEqual(run.output, [*["1 db"] * 9, "2 db!"])
        self.assertEqual([step.args for step in run.steps[:-1]], [{"order": {"id": 1}}] * 9)

    def test_positions_that_a_decorator_may_shift_are_refused(self) -> None:
        @self.app.step
        @as_first
        async def pay(db: Database, order: Order) -> None:
            self.fail("it ran")

        @self.app.task
        def job() -> None:
            cast(Any, pay)(Order(1))

        with self.assertRaisesRegex(sf.UsageError, "pass them by keyword"):
            run_task(job)

    def test_only_a_declared_parameter_is_a_dependency(self) -> None:
        @by_keyword
        @self.app.step
        def save(row: Any, db: Database) -> None: ...

        @self.app.task
        def job() -> None:
            save("row")

        with self.assertRaisesRegex(sf.CodecError, r"save\.db.*`INJECTED`"):
            run_task(job)

    def test_a_dependency_from_the_caller_cannot_go_through_a_queue(self) -> None:
        @by_keyword
        @self.app.step(concurrency=1)
        def save(db: Database = sf.INJECTED) -> None: ...

        job = self.app.task(name="job")(lambda: save())
        with self.assertRaisesRegex(sf.UsageError, "argument `db` does not exist"):
            run_task(job)


class Options(unittest.TestCase):
    def test_cleanup_and_interruptible_are_validated(self) -> None:
        app = sf.App()
        release = app.step(name="release", cleanup=True)(lambda receipt: None)
        define: Function = app.step
        override: Function = release.options
        cases: list[tuple[str, Function]] = [
            ("`approval`", lambda: define(cleanup=True, approval=True)(abs_of)),
            ("`approval`", lambda: override(approval=True)),
            ("`undo`", lambda: define(cleanup=True, effect="idempotent", undo=release)(abs_of)),
            ("use @app.step", lambda: override(cleanup=False)),
            ("True or False", lambda: define(cleanup="yes")),
            ("True or False", lambda: override(interruptible=1)),
        ]
        for message, mistake in cases:
            with self.subTest(message), self.assertRaisesRegex(TypeError, message):
                mistake()


def abs_of(n: int) -> int:
    return abs(n)
