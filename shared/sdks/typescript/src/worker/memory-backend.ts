// An attempt without a server, for tests and for steps that are called outside a task.

import { createHash } from "node:crypto";
import { copy, type Snapshot } from "../codec.js";
import { Permanent } from "../errors.js";
import type { Step } from "../plan.js";
import type { Schemas } from "../types.js";
import { Additions, type AttemptBackend, type Effect } from "./attempt.js";
import type { Cost, Headroom } from "./costs.js";

/** The situation in which the handler runs. */
export interface TestOptions {
  /** The attempt number. The default is 1. */
  attempt?: number;
  round?: number;
  failure?: unknown;
  lastProgress?: string;
  /** Becomes `attempt.signal`. */
  signal?: AbortSignal;
  /** The artifacts of earlier steps, keyed by `STEP/NAME`. */
  inputArtifacts?: Record<string, string | Uint8Array>;
  /** Receipts by effect name. These effects count as already performed and are not sent. */
  receipts?: Record<string, unknown>;
  /** The requests of those effects, by name. They must not change. */
  requests?: Record<string, unknown>;
  /** The limits beyond which `attempt.reserve` throws `LimitReached`. */
  limits?: Cost;
  /** The data sources that `attempt.source` allows, as in `lease.data`. The default is all. */
  data?: string[];
  /** The directory for `attempt.workspace`. The default is a temporary one. */
  workspace?: string | undefined;
}

/** Everything that a handler produced. Values are encoded and decoded as by a real worker. */
export interface TestRun<Output> {
  output: Output;
  /** The value passed to `setResult`, if any. */
  result: unknown;
  logs: string[];
  progress: string[];
  /** The values passed to `emit`. */
  chunks: unknown[];
  /** The versions passed to `source`, by name. */
  sources: Record<string, string>;
  artifacts: Record<string, Uint8Array>;
  /** The effects that were sent, in order of completion. */
  effects: { name: string; request: unknown; receipt: unknown }[];
  addedSteps: Step[];
  checkpoint: string | undefined;
  cost: Cost;
}

export class MemoryBackend implements AttemptBackend {
  readonly claim: AttemptBackend["claim"];
  readonly signal: AbortSignal;
  readonly holdsClaim = true;
  readonly additions = new Additions();
  readonly recorded: Pick<
    TestRun<unknown>,
    "logs" | "progress" | "chunks" | "sources" | "artifacts" | "effects"
  > = {
    logs: [],
    progress: [],
    chunks: [],
    sources: {},
    artifacts: {},
    effects: [],
  };

  constructor(
    protected readonly options: TestOptions,
    { task, step } = { task: "test", step: "main" },
  ) {
    const { attempt = 1, round = 1, failure, lastProgress = null, inputArtifacts = {} } = options;
    const inputs = Object.entries(inputArtifacts).map(([path, data]) => viewOf(path, data));
    this.claim = {
      task,
      step,
      attempt,
      round,
      failure,
      inputs,
      last_details: lastProgress,
      limited: Object.keys(options.limits ?? {}).sort(),
    };
    this.signal = options.signal ?? new AbortController().signal;
  }

  get workspacePath(): string | undefined {
    return this.options.workspace;
  }

  log(line: string): void {
    this.recorded.logs.push(line);
  }

  progress(details: string): void {
    this.recorded.progress.push(details);
  }

  emit(chunk: Snapshot): void {
    this.recorded.chunks.push(copy(chunk, "chunk"));
  }

  async source(name: string, version: string): Promise<void> {
    this.recorded.sources[name] = version;
  }

  async upload(name: string, data: string | Uint8Array): Promise<Schemas["ArtifactView"]> {
    this.recorded.artifacts[name] = bytesOf(data);
    return viewOf(`${this.claim.step}/${name}`, data);
  }

  async download({ url }: Schemas["InputArtifact"]): Promise<Uint8Array> {
    return bytesOf(this.options.inputArtifacts?.[url] ?? "");
  }

  async reserve(cost: Cost): Promise<void> {
    this.additions.costs.total(cost); // Throws if it is invalid.
  }

  async headroom(_total: Cost): Promise<Headroom> {
    return { reserved: {}, unspent: {} };
  }

  async effect(effect: Effect<unknown>): Promise<unknown> {
    const { name } = effect;
    const request = copy(effect.request, "request");
    if (this.recorded.effects.some((it) => it.name === name)) {
      throw new Permanent(`effect ${name} was already sent, and only a task can repeat its name`);
    }
    const value = await effect.send(`${this.claim.task}/${this.claim.step}/${name}/1`);
    this.recorded.effects.push({ name, request, receipt: copy(value, "receipt") });
    return value;
  }
}

export function bytesOf(data: string | Uint8Array): Uint8Array {
  return typeof data === "string" ? new TextEncoder().encode(data) : data;
}

function viewOf(path: string, data: string | Uint8Array): Schemas["ArtifactView"] {
  const [step = "", ...name] = path.split("/");
  const sha256 = createHash("sha256").update(data).digest("hex");
  return { step, name: name.join("/"), url: path, bytes: Buffer.byteLength(data), sha256 };
}
