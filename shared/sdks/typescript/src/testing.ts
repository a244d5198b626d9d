// Tests tasks and handlers without a server.

export { runHandler } from "./testing/handlers.js";
export { ReplayMismatch } from "./testing/mismatch.js";
export { type Replayed, replay } from "./testing/replay.js";
export type { Approval, Scenario, TaskRun } from "./testing/scenario.js";
export { crashAtEveryBoundary, runTask } from "./testing/tasks.js";
export type { TestOptions, TestRun } from "./worker/memory-backend.js";
