// The second argument of a handler.

import { Snapshot } from "../codec.js";
import { Permanent } from "../errors.js";
import { expandStep, type Step } from "../plan.js";
import type { Schemas } from "../types.js";
import { encodePlain } from "../values/pack.js";
import { CHUNK_BYTES_MAX } from "./chunk-writer.js";
import { type Cost, Costs, type Headroom, less } from "./costs.js";
import { diagnostic } from "./diagnostics.js";
import { EffectCall } from "./effect-call.js";
import type { Masker } from "./masker.js";

/** The API's limit on progress details. */
const PROGRESS_BYTES_MAX = 4096;

/** A side effect, such as a payment. */
export interface Effect<T> {
  /** Identifies the effect within its step. */
  name: string;
  class: Schemas["EffectClass"];
  /** The data that `send` sends. It is recorded first. */
  request: unknown;
  /**
   * Sends the request with this idempotency key and returns a receipt. Throw `NotSent` if the effect
   * certainly did not happen.
   */
  send: (key: string) => T | PromiseLike<T>;
  /** For `checkable`: returns the receipt if the effect happened, and otherwise `undefined`. */
  check?: (key: string) => T | undefined | PromiseLike<T | undefined>;
  /** Who or what is affected. Shown to operators. */
  target?: string;
  /** A description. Shown to operators. */
  says?: string;
}

/** The data that a handler adds to its outcome. */
export class Additions {
  readonly costs = new Costs();
  readonly steps: Snapshot[] = [];
  readonly effectCalls: EffectCall[] = [];
  checkpoint: Snapshot | undefined;
  result: Snapshot | undefined;
}

/** The operations behind an `Attempt`, provided by a worker or by `standfast/testing`. */
export interface AttemptBackend {
  readonly claim: Pick<
    Schemas["Claim"],
    | "task"
    | "step"
    | "attempt"
    | "round"
    | "failure"
    | "last_details"
    | "inputs"
    | "traceparent"
    | "limited"
    | "approved"
    | "restricts_tools"
    | "sensitive"
  >;
  /** The task's directory, if the step has `workspace`. */
  readonly workspacePath: string | undefined;
  readonly additions: Additions;
  readonly call?: { readonly masker: Masker };
  readonly signal: AbortSignal;
  readonly holdsClaim: boolean;
  log(line: string): void;
  progress(details: string): void;
  emit(chunk: Snapshot): void;
  source(name: string, version: string): Promise<void>;
  upload(name: string, data: string | Uint8Array): Promise<Schemas["ArtifactView"]>;
  download(artifact: Schemas["InputArtifact"]): Promise<Uint8Array>;
  reserve(cost: Cost): Promise<void>;
  /** All amounts are totals of the attempt. */
  headroom(total: Cost): Promise<Headroom>;
  effect(effect: Effect<unknown>): Promise<unknown>;
}

/** One attempt to run a step. */
export class Attempt {
  readonly task: string;
  readonly step: string;
  /** The attempt number, starting at 1. */
  readonly number: number;
  readonly round: number;
  /** The failure that started this round, with `on_failure: { redo }`. */
  readonly failure: unknown;
  /** The last progress that the previous attempt reported. */
  readonly lastProgress: string | undefined;
  /** The artifacts of the steps that this step needs. Read them with `inputArtifact`. */
  readonly inputs: Schemas["InputArtifact"][];
  /** The W3C trace context. */
  readonly traceparent: string | undefined;
  /**
   * An idempotency key for outgoing requests, shared by all attempts of this step in this round. The
   * key of an `effect` also stays the same across rounds.
   */
  readonly idempotencyKey: string;
  /** The meters that the task's lease limits, such as `usd`. */
  readonly limited: readonly string[];
  /** Whether an approver has approved this step. */
  readonly approved: boolean;
  /** Whether a lease lists the tools that the task may use. */
  readonly restrictsTools: boolean;

  constructor(
    private readonly backend: AttemptBackend,
    /** The key of the effect that the step declares, if any. It stays the same across rounds. */
    readonly effectKey: string | undefined = undefined,
  ) {
    const { claim } = backend;
    this.task = claim.task;
    this.step = claim.step;
    this.number = claim.attempt;
    this.round = claim.round;
    this.failure = claim.failure;
    this.lastProgress = claim.last_details ?? undefined;
    this.inputs = claim.inputs ?? [];
    this.traceparent = claim.traceparent ?? undefined;
    this.idempotencyKey = `${this.task}/${this.step}/${this.round}`;
    this.limited = claim.limited ?? [];
    this.approved = claim.approved ?? false;
    this.restrictsTools = claim.restricts_tools ?? false;
  }

  /** The directory that the task's steps share. Changes are saved if this attempt succeeds. */
  get workspace(): string {
    const path = this.backend.workspacePath;
    if (path !== undefined) return path;
    throw new Permanent(
      "there is no workspace here; set `workspace: true` on the step, and run it in a task or " +
        "with standfast/testing",
    );
  }

  /** Aborted when the attempt is cancelled or times out. Pass it to `fetch` and similar calls. */
  get signal(): AbortSignal {
    return this.backend.signal;
  }

  /**
   * Whether this is certainly the step's only current attempt. Check it immediately before a side
   * effect that does not use `effect`.
   */
  get holdsClaim(): boolean {
    return this.backend.holdsClaim;
  }

  /** @internal */
  get isSensitive(): boolean {
    return Boolean(this.backend.claim.sensitive?.length);
  }

  /** @internal */
  get masker(): Masker | undefined {
    return this.backend.call?.masker;
  }

  /** Appends a line to the attempt's log. */
  log(text: string): void {
    this.backend.log(diagnostic(text));
  }

  /** Reports progress. It resets `timeout.heartbeat`, and is the next attempt's `lastProgress`. */
  progress(text: string): void {
    this.backend.progress(diagnostic(text, PROGRESS_BYTES_MAX));
  }

  /**
   * Appends a chunk to the task's stream, which clients read with `handle.stream()`. A chunk is any
   * JSON value of up to 255 KiB. It is sent in the background, and is not part of the task's history.
   */
  emit(data: unknown): void {
    const chunk = new Snapshot(data, "chunk");
    const bytes = Buffer.byteLength(chunk.json);
    if (bytes > CHUNK_BYTES_MAX) {
      throw new Permanent(
        `a chunk can have at most 255 KiB of JSON, not ${bytes} bytes; ` +
          "split it, or store it as an artifact",
      );
    }
    this.backend.emit(chunk);
  }

  /**
   * Records that this step reads a version of a data source. Throws `LimitReached` if `lease.data`
   * does not allow the source. Once a newer version is announced, the task is blocked before its
   * next side effect. The step fails permanently if the handler returns without awaiting it.
   */
  source(name: string, version: string): Promise<void> {
    const declare = async () => {
      for (const [field, value] of Object.entries({ name, version })) {
        if (typeof value === "string" && value !== "") continue;
        throw new Permanent(`a data source's \`${field}\` must be a non-empty string`);
      }
      await this.backend.source(name, version);
    };
    const call = new EffectCall(name, declare, "source");
    this.backend.additions.effectCalls.push(call);
    return call.promise;
  }

  /** Stores a file. Using a name again replaces the file. */
  artifact(name: string, data: string | Uint8Array): Promise<Schemas["ArtifactView"]> {
    return optional(async () => this.backend.upload(name, await contentOf(name, data)));
  }

  /** Downloads an artifact of a step that this step needs, and verifies its digest. */
  async inputArtifact(step: string, name: string): Promise<Uint8Array> {
    const input = this.inputs.find((input) => input.step === step && input.name === name);
    if (input) return this.backend.download(input);
    throw new Permanent(`${step}/${name} is not an artifact of a step that this step needs`);
  }

  /**
   * Records a cost, such as `{ usd: 0.02, tokens: 800 }`. A plain number is in millionths of a dollar.
   * Costs count even if the attempt fails. An attempt that exceeds the task's budget is cancelled.
   */
  addCost(cost: Cost | number): void {
    this.backend.additions.costs.add(cost);
  }

  /**
   * Reserves budget before a call, or throws `LimitReached`. Record the actual cost with `addCost`
   * afterwards. For concurrent calls, reserve their combined cost.
   */
  reserve(cost: Cost): Promise<void> {
    return optional(() => this.backend.reserve(cost));
  }

  /**
   * Reserves as much of a cost as is free. Unlike `reserve`, it never holds the task, and is not
   * charged if the worker is lost. Returns the amounts beyond the costs recorded so far.
   */
  async headroom(cost: Cost): Promise<Headroom> {
    const { costs } = this.backend.additions;
    const spent = costs.total();
    const room = await this.backend.headroom(costs.total(cost));
    return { reserved: less(room.reserved, spent), unspent: less(room.unspent, spent) };
  }

  /** @internal Charges a cost if the attempt ends before the returned function is called. */
  assumeCost(estimate: Cost): () => void {
    const { unfinished } = this.backend.additions.costs;
    const cost = { ...estimate };
    unfinished.add(cost);
    return () => void unfinished.delete(cost);
  }

  /** Records a named checkpoint if the attempt succeeds. */
  checkpoint(name: string): void {
    checkName("checkpoint", name);
    this.backend.additions.checkpoint = new Snapshot(name, "checkpoint");
  }

  /**
   * Adds a step to the task if the attempt succeeds. Pass data in `args`, which is literal; templates
   * in `with` are evaluated. `approval`, `effect`, `retry` and `timeout` also take the short forms
   * of `Client.start`.
   */
  addStep(step: Step): void {
    this.backend.additions.steps.push(new Snapshot(expandStep(step), "step"));
  }

  /** Sets the task's result if the attempt succeeds. A plan's `output` takes precedence. */
  setResult(value: unknown): void {
    this.backend.additions.result = encodePlain(value, "result");
  }

  /**
   * Performs a side effect once and returns its receipt. If an earlier attempt performed it, returns
   * the stored receipt, decoded from JSON, or `null` if an operator confirmed it without one. The
   * step fails permanently if the handler returns without awaiting it.
   *
   * Return data from `send`, not an HTTP response object. If a receipt cannot be encoded, the
   * effect is recorded with the receipt's scalar fields, and the step fails permanently.
   */
  effect<T>(effect: Effect<T>): Promise<T> {
    const call = new EffectCall(effect?.name, async () => {
      if (typeof effect?.send !== "function") {
        throw new Permanent("effect: expected { name, class, request, send }");
      }
      checkName("effect", effect.name);
      if (!["idempotent", "checkable", "irreversible"].includes(effect.class)) {
        throw new Permanent(
          `effect ${effect.name}: \`class\` must be idempotent, checkable or irreversible`,
        );
      }
      if (effect.class === "checkable" && !effect.check) {
        throw new Permanent(`effect ${effect.name} is checkable and needs a \`check\` function`);
      }
      this.signal.throwIfAborted();
      return (await this.backend.effect(effect)) as T;
    });
    this.backend.additions.effectCalls.push(call);
    return call.promise;
  }

  /** Explains the mistake in `(x, y) => x + y`, which would otherwise succeed with nonsense. */
  valueOf(): never {
    throw new Permanent(
      "a handler is called with (input, attempt), but the attempt was used as a value; " +
        "to receive several values, write ({ x, y }) => …",
    );
  }
}

export function checkName(kind: string, name: string): void {
  if (typeof name === "string" && /^[A-Za-z0-9][\w.-]{0,63}$/.test(name)) return;
  throw new Permanent(
    `invalid ${kind} name "${diagnostic(name, 80)}": ` +
      "expected a letter or digit, then up to 63 letters, digits, `.`, `_` or `-`",
  );
}

/** Starts an operation that the handler need not await: its failure is no unhandled rejection. */
function optional<T>(operation: () => Promise<T>): Promise<T> {
  const promise = operation();
  promise.catch(() => {});
  return promise;
}

async function contentOf(name: string, data: unknown): Promise<string | Uint8Array> {
  if (typeof data === "string") return data;
  if (data instanceof Blob) return new Uint8Array(await data.arrayBuffer());
  // Copied, because the handler may reuse its buffer during the upload.
  if (data instanceof ArrayBuffer) return new Uint8Array(data).slice();
  if (!ArrayBuffer.isView(data))
    throw new Permanent(`artifact ${name}: expected a string or bytes`);
  return new Uint8Array(data.buffer, data.byteOffset, data.byteLength).slice();
}
