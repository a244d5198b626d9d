// The Standfast SDK: start tasks, await their results and run handlers.

export { Client, type ClientOptions, type LogOptions } from "./client/client.js";
export type { SignalOptions, StartingTask, TaskHandle } from "./client/handle.js";
export type { ResultOptions } from "./client/waiting.js";
export type { Decoded } from "./codec.js";
export * from "./errors.js";
export { defineHandler, type Handler, type HandlerDefinition } from "./handler.js";
export type { LeaseTerms, Plan, StartOptions, Step } from "./plan.js";
export type { Address } from "./transport/address.js";
export type { Schemas } from "./types.js";
export { Attempt, type Effect } from "./worker/attempt.js";
export type { Cost } from "./worker/costs.js";
export { Worker, type WorkerOptions } from "./worker/worker.js";
