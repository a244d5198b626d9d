"""A task's own code cannot send requests, because every replay would repeat them."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from inspect import isawaitable
from typing import Any

import standfast as sf
from function_harness import FunctionTest
from standfast.amqp import AmqpPublisher


class ClientInTask(FunctionTest):
    def test_every_kind_of_request_is_refused_but_works_in_a_step(self) -> None:
        client = self.app.client
        remote = sf.AsyncClient(self.server.url, self.server.token)
        publisher = AmqpPublisher(self.server.url.replace("http", "amqp"))  # It never connects.

        @self.app.task(name=f"payout-{self.queue}")
        async def payout() -> None:
            await self.echo("paid")

        @self.app.conversation(name=f"chat-{self.queue}")
        async def chat(state: list[str], message: str) -> None: ...

        requests: dict[str, Callable[[sf.TaskHandle[None]], Any]] = {
            "start": lambda _: client.start_function(payout.name, {}, queue=self.queue),
            "async start": lambda _: remote.start_function(payout.name, {}, queue=self.queue),
            "start in a thread": lambda _: asyncio.to_thread(client.start, payout.name),
            "read": lambda task: client.get(task.id),
            "list": lambda _: list(client.list()),
            "result": lambda task: task.result(),
            "stream": lambda task: list(task.stream()),
            "cancel": lambda task: task.cancel(),
            "signal": lambda task: task.signal("go"),
            "message": lambda _: chat.send("k", "hello"),
            "publish": lambda task: publisher.stop(task.id),
        }

        @self.app.task
        async def order() -> list[str]:
            task, allowed = await payout.start_async(), []
            handle = client.task(task.id)
            for name, request in requests.items():
                try:
                    if isawaitable(sent := request(handle)):
                        await sent
                    allowed.append(name)
                except sf.UsageError as error:
                    self.assertIn("make it in an @app.step", str(error))
            await sf.run_step("wait", task.result)
            return allowed

        self.serve()
        self.assertEqual(self.finish(order.start()), [])
        self.assertEqual(self.runs, ["paid"])
