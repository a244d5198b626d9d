"""One client and one worker serve many tenants."""

import asyncio
import gc
import inspect
import json
import multiprocessing
import threading
import urllib.request
import uuid
from concurrent.futures import ProcessPoolExecutor, ThreadPoolExecutor
from contextvars import copy_context
from typing import Any
from unittest import mock

from function_harness import FunctionTest
from harness import PATIENCE_SECONDS, until
from standfast import (
    ApiError,
    AsyncClient,
    Client,
    UsageError,
    acting_for,
    current_tenant,
    current_user,
    publish,
)
from standfast.testing import replay, run_task


class TenantTest(FunctionTest):
    def setUp(self) -> None:
        super().setUp()
        self.a, self.b = f"a-{self.queue}", f"b-{self.queue}"

        @self.app.task
        async def who() -> Any:
            return await self.echo([current_tenant(), current_user()])

        self.who = who

    def scoped(self, token: str, path: str = "", body: Any = None) -> Any:
        headers = {"Authorization": f"Bearer {token}", "Content-Type": "application/json"}
        data = body and json.dumps(body).encode()
        request = urllib.request.Request(f"{self.server.url}/v1/scope{path}", data, headers)
        with urllib.request.urlopen(request) as response:
            return json.loads(response.read() or "null")

    def test_coroutines_and_batches_keep_their_tenant(self) -> None:
        self.serve()
        people: Any = [(t, u) for t in (self.a, 0, uuid.uuid4()) for u in (1, uuid.uuid4())]

        async def main() -> None:
            async with AsyncClient(self.server.url, self.server.token) as client:
                starts: list[Any] = []
                for tenant, user in people:
                    with acting_for(tenant=tenant, user=user):
                        starts.append(self.who.start_async())
                        starts.append(client.start_function("who", queue=self.queue))
                with acting_for(tenant=self.b):
                    handles = await asyncio.gather(*starts)
                    foreign = client.task(handles[1].id)
                    waits = (it.result(PATIENCE_SECONDS) for it in (*handles, foreign))
                    *results, refused = await asyncio.gather(*waits, return_exceptions=True)
                self.assertEqual(results, [[str(t), str(u)] for t, u in people for _ in "12"])
                self.assertIsInstance(refused, ApiError)
                gc.collect()
                self.assertFalse((await client._connections.get())._submissions)

        asyncio.run(main())

    def test_bound_methods_are_still_recognized_as_async(self) -> None:
        self.assertTrue(inspect.iscoroutinefunction(AsyncClient().start))
        self.assertTrue(inspect.isasyncgenfunction(AsyncClient().stream))
        self.assertFalse(inspect.iscoroutinefunction(Client().get))
        asyncio.run(mock.create_autospec(AsyncClient)().get("id"))

    def test_iterators_turns_and_streams_keep_their_tenant(self) -> None:
        @self.app.conversation
        async def chat(history: list[str], message: str) -> list[str]:
            history.append(message)
            return history

        self.serve()
        with acting_for(tenant=self.a):
            turn, tasks, stream = chat.send("k", "a"), self.client.list(), chat.stream("k")
            state = chat.state_async("k")
        with acting_for(tenant=self.b):
            self.assertEqual(chat.send("k", "b").result(PATIENCE_SECONDS), ["b"])
            self.assertEqual(turn.result(PATIENCE_SECONDS), ["a"])
            self.assertEqual([it["tenant"] for it in tasks], [self.a])
            self.assertEqual(next(stream)["message"]["payload"], "a")
            self.assertEqual(list(turn.task().stream())[-1]["type"], "end")
            self.assertEqual(asyncio.run(state), ["a"])

    def test_invalid_ids_and_conflicts_are_errors(self) -> None:
        invalid: Any = [None, "", " a", "a,b", True, 1.5]
        for given in ({name: it} for name in ("tenant", "user") for it in invalid):
            self.assertRaises((TypeError, ValueError), acting_for, **given)
            self.assertRaises((TypeError, ValueError), Client, **given)
        with Client(self.server.url, self.server.token, tenant=self.a) as own:
            with acting_for(tenant=self.b), self.assertRaisesRegex(UsageError, "created for"):
                own.list()
        block = acting_for(tenant=self.a)
        copy_context().run(block.__enter__)
        self.assertRaisesRegex(UsageError, "async def", block.__exit__, None, None, None)

    def test_nested_blocks_and_thread_pools(self) -> None:
        with ThreadPoolExecutor(1) as pool:
            with acting_for(tenant="a"), acting_for(user="u"):
                self.assertEqual(pool.submit(current_tenant).result(), "a")
                with acting_for(tenant="b"):
                    self.assertEqual((current_tenant(), current_user()), ("b", None))
            self.assertIsNone(pool.submit(current_tenant).result())

    def test_a_worker_ignores_the_block_that_started_it(self) -> None:
        self.app.task(name="yearly", cron="0 0 1 1 *")(self.who.function)
        with acting_for(tenant=self.a, user="u"):
            worker = self.app.worker()
            thread = threading.Thread(target=copy_context().run, args=[worker.run])
        thread.start()
        self.addCleanup(thread.join)
        self.addCleanup(worker.stop)
        self.assertEqual(self.finish(self.who.start()), [None, None])

    def test_a_client_in_a_step_acts_in_its_tenant(self) -> None:
        threads = ThreadPoolExecutor(1)
        processes = ProcessPoolExecutor(1, multiprocessing.get_context("fork"))
        self.addCleanup(threads.shutdown)
        self.addCleanup(processes.shutdown)

        @self.app.step(concurrency={"max": 1, "shared": True})
        def start() -> Any:
            handles = [self.who.start(), threads.submit(self.who.start).result()]
            return [*(it.result() for it in handles), processes.submit(current_tenant).result()]

        @self.app.task
        def parent() -> Any:
            return [self.who.blocking(), *start()]

        self.serve()
        for name in self.a, self.b:
            with acting_for(tenant=name, user="u"):
                handle = parent.start()
            self.assertEqual(self.finish(handle), [[name, "u"], [name, None], [name, None], name])

    def test_a_function_cannot_change_its_tenant(self) -> None:
        @self.app.task
        async def parent(tenant: str) -> Any:
            with acting_for(tenant=tenant):
                return await self.who()

        self.assertEqual(run_task(parent, {"tenant": "a"}, tenant="a", user=7).output, ["a", "7"])
        with acting_for(tenant="a"), self.assertRaisesRegex(UsageError, "cannot change"):
            run_task(parent, {"tenant": "b"})

    def test_a_replay_has_the_tenant(self) -> None:
        replay(self.who, run_task(self.who, tenant="a", user="u").journal)
        self.serve()
        with acting_for(tenant=self.a, user="u"):
            handle = self.who.start()
        self.finish(handle)
        replay(self.who, handle.id)

    def test_tokens_and_links_act_as_their_user(self) -> None:
        @self.app.conversation
        async def chat(history: list[str], message: str) -> Any:
            await publish("user", current_user())
            return await self.echo.options(approval={"by": "user:boss"})(message)

        self.serve()
        with acting_for(tenant=self.a):
            token = chat.token(42, can=["read", "send"], user=17, expires=60)
            self.scoped(token, "/messages", {"message": "hi"})
            self.assertEqual(chat.wait_published(42, "user", PATIENCE_SECONDS), "17")
            handle = self.client.task(self.scoped(token)["status"]["task"])
        until("the request", handle.holds)
        self.assertEqual(self.scoped(handle.token(can="read"))["values"], {"user": "17"})
        self.assertRaises(ApiError, handle.approval_link, user=17)
        link = handle.approval_link(user="boss").partition("/approve#")[2]
        (request,) = self.scoped(link)["requests"]
        self.scoped(link, "/answers", {"request": request["id"], "answer": "approve"})
        self.assertEqual(self.finish(handle), "hi")
        self.assertRaisesRegex(UsageError, "no open request", handle.approval_link, user="boss")

    def test_budgets(self) -> None:
        self.client.set_tenant_budget(17, {"usd": 2}, per="day")
        budget = self.client.tenant_budget(17)
        self.assertEqual((budget["per"], budget["limits"][0]["limit_micros"]), ("day", 2_000_000))
        self.assertEqual(self.client.set_tenant_budget(17, {})["limits"], [])
