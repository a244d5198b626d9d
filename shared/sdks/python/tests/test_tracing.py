"""Traces and metrics of a real server. A collector decodes its spans with opentelemetry-proto."""

from __future__ import annotations

import contextlib
import os
import socket
import threading
import unittest
import urllib.request
from collections.abc import Callable
from dataclasses import dataclass
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import Any
from unittest import mock

from opentelemetry import trace
from opentelemetry.proto.collector.trace.v1.trace_service_pb2 import ExportTraceServiceRequest
from opentelemetry.sdk.trace import TracerProvider
from opentelemetry.sdk.trace.export import SimpleSpanProcessor
from opentelemetry.sdk.trace.export.in_memory_span_exporter import InMemorySpanExporter
from opentelemetry.sdk.trace.sampling import ALWAYS_OFF
from test_amqp import AMQP, Services

from function_harness import FunctionTest
from harness import run_worker, until
from standfast import App, StandfastError, current_attempt, run_step, sleep, wait_for_signal
from standfast.amqp import AmqpPublisher

PRIVATE = "4111-1111-1111-1111"


@dataclass
class Span:
    trace: int
    id: int
    parent: int
    name: str
    start: int
    end: int
    attributes: dict[str, Any]
    links: list[int]


def number(id: bytes) -> int:
    return int.from_bytes(id, "big")


class Collector(ThreadingHTTPServer):
    """Combines the spans that it receives over OTLP with those of the application."""

    def __init__(self) -> None:
        super().__init__(("127.0.0.1", 0), Receiver)
        self.requests: list[bytes] = []
        self.environment = {"OTEL_EXPORTER_OTLP_ENDPOINT": f"http://127.0.0.1:{self.server_port}"}
        self.own = InMemorySpanExporter()
        provider = TracerProvider()
        provider.add_span_processor(SimpleSpanProcessor(self.own))
        self.tracer = provider.get_tracer("app")
        threading.Thread(target=self.serve_forever, args=[0.02], daemon=True).start()

    def close(self) -> None:
        self.shutdown()
        self.server_close()

    def spans(self) -> list[Span]:
        spans = []
        for request in map(ExportTraceServiceRequest.FromString, self.requests.copy()):
            [resource] = request.resource_spans
            names = [a.value for a in resource.resource.attributes if a.key == "service.name"]
            assert [name.string_value for name in names] == ["standfast"]
            for it in resource.scope_spans[0].spans:
                ids = number(it.trace_id), number(it.span_id), number(it.parent_span_id)
                times = it.start_time_unix_nano, it.end_time_unix_nano
                values = {a.key: a.value.string_value or a.value.int_value for a in it.attributes}
                links = [number(link.span_id) for link in it.links]
                spans.append(Span(*ids, it.name, *times, values, links))
        for own in self.own.get_finished_spans():
            parent = own.parent.span_id if own.parent else 0
            ids = own.context.trace_id, own.context.span_id, parent
            spans.append(Span(*ids, own.name, 0, 0, {}, []))
        return spans

    def wait_for(self, task: str, name: str) -> Span:
        def find() -> Span | None:
            of_task = (s for s in self.spans() if s.attributes.get("standfast.task.id") == task)
            return next((span for span in of_task if span.name == name), None)

        return until(f"the span `{name}`", find)

    def paths(self, trace_id: int) -> dict[str, list[Span]]:
        """Groups a trace's spans by their ancestors' names. An unknown parent appears as `?`."""
        spans = [span for span in self.spans() if span.trace == trace_id]
        by_id = {span.id: span for span in spans}
        assert len(by_id) == len(spans), "span IDs are unique"

        def path(span: Span | None) -> str:
            if span is None:
                return "?"
            return f"{path(by_id.get(span.parent))} > {span.name}" if span.parent else span.name

        paths: dict[str, list[Span]] = {}
        for span in spans:
            paths.setdefault(path(span), []).append(span)
        return paths

    def tree(self, task: str, name: str) -> dict[str, list[Span]]:
        """Returns the paths of a trace, once it has this span and no orphans."""
        trace_id = self.wait_for(task, name).trace

        def complete() -> dict[str, list[Span]] | None:
            paths = self.paths(trace_id)
            return None if any(path.startswith("?") for path in paths) else paths

        return until("every span to have its parent", complete)


class Receiver(BaseHTTPRequestHandler):
    server: Collector

    def do_POST(self) -> None:
        body = self.rfile.read(int(self.headers["content-length"]))
        if (self.path, self.headers["content-type"]) == ("/v1/traces", "application/x-protobuf"):
            self.server.requests.append(body)
        self.send_response(200)
        self.end_headers()

    def log_message(self, format: str, *args: object) -> None:
        """Suppresses the request log."""


def metrics(url: str, token: str) -> dict[str, float]:
    request = urllib.request.Request(f"{url}/metrics", headers={"Authorization": f"Bearer {token}"})
    with urllib.request.urlopen(request) as response:
        lines = response.read().decode().splitlines()
    samples = (line.rsplit(" ", 1) for line in lines if not line.startswith("#"))
    return {name: float(value) for name, value in samples}


def outcomes(spans: list[Span]) -> list[str]:
    return [span.attributes["standfast.outcome"] for span in spans]


class Traces(FunctionTest):
    collector: Collector

    @classmethod
    def setUpClass(cls) -> None:
        cls.collector = Collector()
        cls.addClassCleanup(cls.collector.close)
        with mock.patch.dict(os.environ, cls.collector.environment):
            super().setUpClass()

    def span(self, name: str) -> Any:
        return self.collector.tracer.start_as_current_span(name)

    def test_an_agent_is_one_trace_from_its_publisher_to_its_own_spans(self) -> None:
        @self.app.step(retry={"max_attempts": 2, "backoff": "10ms"})
        def search(query: str) -> str:
            with self.span("database"):
                if current_attempt().number == 1:
                    raise KeyError(query)
                return query

        @self.app.step(approval=True)
        async def pay() -> None:
            with self.span("bank"):
                pass

        @self.app.task
        async def research(query: str) -> str:
            return await search.aio(query)

        @self.app.task
        async def agent(query: str) -> str:
            await run_step("think", self.span("model")(lambda: query))
            await sleep("50ms")
            await pay()
            return await research(query)

        self.serve()
        with self.span("request"):
            handle = agent.options(goal=PRIVATE).start(PRIVATE)
        self.answer(handle, "pay-1", "approve")
        self.assertEqual(self.finish(handle), PRIVATE)
        tree = self.collector.tree(handle.id, "task agent")
        main = "request > task agent > step main"
        child = f"{main} > step task > task research > step main"
        leaves = {
            f"{main} > attempt agent",
            f"{main} > step think > attempt think > model",
            f"{main} > step timer",
            f"{main} > hold approval",
            f"{main} > step pay > attempt pay > bank",
            f"{child} > attempt research",
            f"{child} > step search > attempt search > database",
        }
        self.assertEqual({p for p in tree if not any(f"{p} >" in q for q in tree)}, leaves)
        failed, succeeded = tree[f"{child} > step search > attempt search"]
        self.assertEqual(outcomes([failed, succeeded]), ["failed", "succeeded"])
        self.assertEqual(failed.attributes["error.type"], "KeyError")
        parents = [
            span.parent for span in tree[f"{child} > step search > attempt search > database"]
        ]
        self.assertEqual(parents, [failed.id, succeeded.id])
        self.assertIn("suspended", outcomes(tree[f"{main} > attempt agent"]))
        timed = {span.id: span for spans in tree.values() for span in spans if span.start}
        for span in timed.values():
            parent = timed.get(span.parent, span)
            self.assertTrue(parent.start <= span.start <= span.end <= parent.end, (span, parent))
        self.assertNotIn(PRIVATE.encode(), b"".join(self.collector.requests))

    def test_a_cancelled_function_keeps_the_parents_of_its_spans(self) -> None:
        @self.app.task
        async def waits() -> None:
            await self.echo(1)
            await wait_for_signal("never")

        self.serve()
        handle = waits.start()
        until("the wait", lambda: len(self.client.journal(handle.id)["entries"]) == 1)
        until("the suspension", lambda: self.client.get(handle.id)["state"] == "waiting")
        self.client.stop(handle.id)
        tree = self.collector.tree(handle.id, "task waits")
        for path in (
            "task waits",
            "task waits > step main",
            "task waits > step main > step signal",
        ):
            self.assertEqual(outcomes(tree[path]), ["cancelled"])

    def test_a_rewound_task_continues_its_trace_with_new_spans(self) -> None:
        @self.app.task
        async def twice() -> None:
            await self.echo(1)

        self.serve()
        handle = twice.start()
        self.finish(handle)
        self.collector.wait_for(handle.id, "task twice")
        self.rewind(handle, "echo-1")
        tree = self.collector.tree(handle.id, "rerun twice")
        self.assertEqual(outcomes(tree["task twice > rerun twice"]), ["completed"])
        steps = tree["task twice > step main > step echo"]
        self.assertEqual(len({step.parent for step in steps}), 2)

    def test_a_detached_task_has_its_own_trace_with_a_link(self) -> None:
        @self.app.task
        async def later() -> None:
            pass

        @self.app.task
        async def starter() -> str:
            return (await later.start_async()).id

        self.serve()
        handle = starter.start()
        child = self.collector.wait_for(self.finish(handle), "task later")
        parent = self.collector.wait_for(handle.id, "task starter")
        self.assertEqual((child.parent, len(child.links)), (0, 1))
        self.assertNotEqual(child.trace, parent.trace)
        self.assertEqual(child.links, [self.collector.wait_for(handle.id, "step task").id])

    def test_a_publishers_decision_not_to_sample_applies_to_the_whole_task(self) -> None:
        @self.app.task
        async def sampled() -> bool:
            return trace.get_current_span().get_span_context().trace_flags.sampled

        self.serve()
        with TracerProvider(ALWAYS_OFF).get_tracer("app").start_as_current_span("off") as off:
            self.assertFalse(self.finish(sampled.start()))
        handle = sampled.start()
        self.assertTrue(self.finish(handle))
        self.collector.wait_for(handle.id, "task sampled")
        self.assertEqual(self.collector.paths(off.get_span_context().trace_id), {})

    def test_metrics_report_latencies_holds_and_the_load_of_sdk_workers(self) -> None:
        @self.app.task
        async def measured() -> None:
            await self.echo.options(approval=True)(1)

        self.serve(concurrency=3)
        handle = measured.start()
        self.suspended(handle, "echo-1")
        queue = f'queue="{self.queue}"'
        expected = {
            'standfast_holds{reason="approval"}': 1,
            f"standfast_queue_workers{{{queue}}}": 2,  # The built-in worker serves every queue.
            f"standfast_queue_wait_seconds_count{{{queue}}}": 1,
            f'standfast_attempt_duration_seconds_count{{{queue},outcome="suspended"}}': 1,
        }

        def scrape() -> dict[str, float]:
            return metrics(self.server.url, self.server.token)

        until(str(expected), lambda: expected.items() <= scrape().items())
        self.answer(handle, "echo-1", "approve")
        self.finish(handle)
        found = scrape()
        built_in = found['standfast_queue_slots{queue="default"}']
        self.assertEqual(found[f"standfast_queue_slots{{{queue}}}"], built_in + 3)
        for name in (
            'standfast_tasks{state="completed"}',
            'standfast_task_duration_seconds_count{outcome="completed"}',
            "standfast_store_commit_duration_seconds_count",
            "standfast_http_request_duration_seconds_count"
            '{method="POST",route="/v1/tasks/batch",status="2xx"}',
        ):
            self.assertGreater(found[name], 0, name)
        self.assertEqual([name for name in found if handle.id in name], [])


class HangingCollector(FunctionTest):
    @classmethod
    def setUpClass(cls) -> None:
        silent = socket.create_server(("127.0.0.1", 0))
        cls.addClassCleanup(silent.close)
        environment = {
            "OTEL_EXPORTER_OTLP_ENDPOINT": f"http://127.0.0.1:{silent.getsockname()[1]}",
            "OTEL_EXPORTER_OTLP_TIMEOUT": "3600000",
        }
        with mock.patch.dict(os.environ, environment):
            super().setUpClass()

    def test_tasks_complete_while_the_first_export_still_hangs(self) -> None:
        @self.app.task
        async def count() -> int:
            return sum([await self.echo(1) for _ in range(20)])

        self.serve()
        self.assertEqual(self.finish(count.start()), 20)
        found = metrics(self.server.url, self.server.token)
        self.assertEqual([name for name in found if name.startswith("standfast_spans")], [])


class WithoutTracing(FunctionTest):
    def test_handlers_continue_the_publishers_own_span(self) -> None:
        @self.app.task
        async def parent() -> int:
            return trace.get_current_span().get_span_context().span_id

        self.serve()
        self.assertEqual(self.finish(parent.start()), 0)
        plan = {"function": "parent", "queue": self.queue}
        self.client.apply_trigger("parents", exchange="shop", routing_key="#", plan=plan)
        with TracerProvider().get_tracer("app").start_as_current_span("request") as request:
            handle = parent.start()
            submitted = self.client.submit(plan)["id"]
            triggered = self.client.send_event("parents", {})["task"]
        for task in (handle.id, submitted, triggered):
            self.assertEqual(
                self.finish(self.client.task(task)), request.get_span_context().span_id
            )


class SeparateProcesses(unittest.TestCase):
    def test_an_amqp_submission_is_one_trace_across_api_and_scheduler(self) -> None:
        collector = Collector()
        self.addCleanup(collector.close)

        class Traced(Services):
            def start(self, *command: str) -> None:
                self.environment.update(collector.environment)
                super().start(*command)

        services = Traced()
        self.addCleanup(services.close)
        app = App(services.url, services.token)
        self.addCleanup(app.client.close)
        span: Callable[[str], Any] = collector.tracer.start_as_current_span

        @app.step
        def work() -> None:
            with span("own"):
                pass

        run_worker(self, app.worker(), app.client)
        publisher = AmqpPublisher(AMQP, exchange=services.prefix, token=services.token)
        self.addCleanup(publisher.close)
        # The API ends the first step. The scheduler ends the second one and the task.
        steps = [
            {"id": "a", "uses": "work"},
            {"id": "b", "uses": "timer", "needs": ["a"], "with": {"for": "50ms"}},
        ]

        def publish() -> dict[str, Any] | None:
            with span("publish"), contextlib.suppress(StandfastError):
                return publisher.submit({"kind": "job", "wait_for_handlers": True, "steps": steps})
            return None

        task = until("a scheduler to take the message", publish)["id"]
        tree = collector.tree(task, "task job")
        self.assertIn("publish > task job > step a > attempt work > own", tree)
        self.assertIn("publish > task job > step b", tree)
