// The OpenTelemetry SDK of an application, with a server that exports no spans.

import { trace } from "@opentelemetry/api";
import { NodeTracerProvider } from "@opentelemetry/sdk-trace-node";
import { expect, test } from "vitest";
import { runStep } from "../src/index.js";
import { FunctionRig } from "./function-rig.js";

new NodeTracerProvider().register();
const [rig, tracer] = [new FunctionRig(), trace.getTracer("app")];

test("a task does not join its worker's span, and a closure keeps its caller's", async () => {
  const app = rig.app();
  const job = app.task("spans", async () => [
    trace.getActiveSpan() === undefined,
    await tracer.startActiveSpan("own", (own) =>
      runStep("look", () => trace.getActiveSpan() === own),
    ),
  ]);
  tracer.startActiveSpan("connect", () => rig.serve(app));
  expect(await rig.result(job.start())).toEqual([true, true]);
});
