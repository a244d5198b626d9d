// Tests tasks and handlers in skipped time, or on a throwaway server.

export { ReplayMismatch, TaskStuck } from "./testing/errors.js";
export { runHandler } from "./testing/handlers.js";
export { type Replayed, replay } from "./testing/replay.js";
export {
  type After,
  type Approval,
  after,
  type Scenario,
  type TaskRun,
  type TurnRun,
  type TurnScenario,
} from "./testing/scenario.js";
export { type LocalServer, localServer, type ServerOptions } from "./testing/server.js";
export { crashAtEveryBoundary, runTask, runTurn } from "./testing/tasks.js";
export type { TestOptions, TestRun } from "./worker/memory-backend.js";
