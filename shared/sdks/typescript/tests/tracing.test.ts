// The OpenTelemetry SDK of an application, with a real server that exports its own spans.

import { once } from "node:events";
import { createServer } from "node:http";
import type { AddressInfo } from "node:net";
import { buffer } from "node:stream/consumers";
import { trace } from "@opentelemetry/api";
import {
  InMemorySpanExporter,
  NodeTracerProvider,
  SimpleSpanProcessor,
} from "@opentelemetry/sdk-trace-node";
import { afterAll, expect, test } from "vitest";
import { currentAttempt, runStep, sleep } from "../src/index.js";
import { FunctionRig } from "./function-rig.js";
import { until } from "./rig.js";

/** The requests of the server, in hexadecimal. The Python tests decode them in full. */
let exported = "";
const collector = createServer(async (request, response) => {
  const body = await buffer(request);
  exported += body.toString("hex");
  response.end();
});
await once(collector.listen(0, "127.0.0.1"), "listening");
const { port } = collector.address() as AddressInfo;
process.env.OTEL_EXPORTER_OTLP_ENDPOINT = `http://127.0.0.1:${port}`;
afterAll(() => void collector.close());

const own = new InMemorySpanExporter();
new NodeTracerProvider({ spanProcessors: [new SimpleSpanProcessor(own)] }).register();
const rig = new FunctionRig();

async function inSpan<T>(name: string, run: () => T | Promise<T>): Promise<T> {
  return trace.getTracer("app").startActiveSpan(name, async (span) => {
    try {
      return await run();
    } finally {
      span.end();
    }
  });
}

test("spans in steps nest under their attempts, in the trace of each publisher", async () => {
  const app = rig.app();
  const attempts = new Map<string, string | undefined>();
  const work = (name: string) =>
    inSpan(name, () => void attempts.set(name, currentAttempt().traceparent?.split("-")[2]));
  const search = app.step("search", (name: string) => work(`step ${name}`));
  const agent = app.task("agent", async ({ name }: { name: string }) => {
    await search(name);
    await sleep("20ms");
    await runStep("think", () => work(`closure ${name}`));
  });
  rig.serve(app);
  // Both submissions share one batch request.
  const handles = await Promise.all(
    ["a", "b"].map((name) => inSpan(name, () => agent.start({ name }))),
  );
  for (const handle of handles) await rig.result(handle);

  const spans = new Map(own.getFinishedSpans().map((span) => [span.name, span]));
  expect(new Set(attempts.values()).size).toBe(4);
  for (const [name, attempt] of attempts) {
    const { traceId } = spans.get(name.slice(-1))?.spanContext() ?? {};
    expect(spans.get(name)?.parentSpanContext).toMatchObject({ traceId, spanId: attempt });
    // In OTLP, field 2 (the span ID) follows the trace ID.
    await until(() => exported.includes(`${traceId}1208${attempt}`));
  }
});
