// An agent for the differential suite, and what is observed of it.

import type { App, Schemas } from "../../src/index.js";
import type { Script } from "../models/provider.js";

export interface Env {
  /** False in the plain run, which must not use Standfast. */
  durable: boolean;
  /** The scripted provider, which serves each API under any prefix. */
  url: string;
  /** For further steps and tasks. All cases share it, so their names must be unique. */
  app: App;
  /** Notes a tool's execution. Each must happen equally often in every run, in any order. */
  effect(...values: unknown[]): void;
  /** Notes what the application sees. The last replay must see the same, in the same order. */
  event(...values: unknown[]): void;
}

export interface Case {
  script: Script;
  /** Runs once in each process, like a module. Returns the task's body. */
  build(env: Env): (() => unknown) | Promise<() => unknown>;
  /** The name of the class that the plain run throws. */
  throws?: string;
  /** Both tasks must stop with this message, and the model must not see it. */
  refused?: RegExp;
  /** The least number of kills. The default is 1. */
  kills?: number;
  limits?: Record<string, number>;
  /** The default approves. */
  answer?(item: Schemas["InboxItem"]): { answer: string; [field: string]: unknown };
}

export type Cases = Record<string, Case>;
export type Mode = "plain" | "task" | "killed";

export interface Ending {
  output?: unknown;
  error?: { class: string; message: string };
  events?: unknown[];
}

/** The instructions for a worker process. */
export interface Job {
  mode: Mode;
  server: string;
  /** The provider of each case to run. */
  urls: Record<string, string>;
  /** The calls after which a worker has already been killed, as `TASK/STEP`. */
  passed: string[];
}

export interface Boundary {
  task: string;
  call: string;
  step: string;
  holder: object;
}

export type Report =
  | { type: "effect"; name: string; values: unknown }
  | { type: "ended"; name: string; ending: Ending }
  | { type: "paused"; boundaries: Boundary[] }
  | { type: "flushed" };

export function taskName(mode: Mode, cases: Cases, name: string): string {
  return `${mode}-${Object.keys(cases).indexOf(name)}`;
}
