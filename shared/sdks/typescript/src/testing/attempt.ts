// A worker's attempt that also records what its handler does.

import { copy, type Snapshot } from "../codec.js";
import type { Completion } from "../functions/protocol.js";
import type { Handler } from "../handler.js";
import type { Schemas } from "../types.js";
import { unpack } from "../values/unpack.js";
import type { Effect } from "../worker/attempt.js";
import type { Clock } from "../worker/clock.js";
import type { Masker } from "../worker/masker.js";
import { bytesOf } from "../worker/memory-backend.js";
import { type AttemptHost, RunningAttempt } from "../worker/running-attempt.js";
import type { Recording } from "./scenario.js";

interface Terms {
  claim: Schemas["Claim"];
  handler: Handler;
  masker: Masker;
  onEnded: ((completion: Completion | undefined) => void) | undefined;
  /** It starts at 0. */
  clock: Clock;
  hasInput: boolean;
}

export class RecordedAttempt extends RunningAttempt {
  /** Whether it was told that the engine wants it to stop. */
  isNotified = false;
  private readonly hasInput: boolean;
  private hasStarted = false;
  private readonly files: Record<string, Uint8Array> = {};

  constructor(
    host: AttemptHost,
    private readonly recording: Recording,
    { claim, handler, masker, onEnded, clock, hasInput }: Terms,
  ) {
    super(host, claim, handler, 0, masker, onEnded, clock);
    this.hasInput = hasInput;
  }

  /** A copy of the input, as the handler's body receives it. */
  get input(): unknown {
    return this.hasInput ? unpack(copy(this.claim.input, "input"), "input") : null;
  }

  override startHandler(effectKey: string | undefined): void {
    this.hasStarted = true;
    super.startHandler(effectKey);
  }

  override log(line: string): void {
    this.recording.logs.push(line);
  }

  override emit(chunk: Snapshot): void {
    this.recording.chunks.push(copy(chunk, "chunk"));
  }

  override async source(name: string, version: string): Promise<void> {
    await super.source(name, version);
    this.recording.sources[name] = version;
  }

  override async upload(name: string, data: string | Uint8Array) {
    const view = await super.upload(name, data);
    this.files[`${this.claim.step}/${name}`] = bytesOf(data);
    return view;
  }

  override effect(effect: Effect<unknown>): Promise<unknown> {
    const { name, check } = effect;
    const request = copy(effect.request, "request");
    let isNew = false;
    const performing =
      <T>(perform: (key: string) => T) =>
      (key: string) => {
        isNew = true;
        return perform.call(effect, key);
      };
    const send = performing(effect.send);
    const result = super.effect({ ...effect, send, ...(check && { check: performing(check) }) });
    return result.then((receipt) => {
      if (isNew) this.recording.effects.push({ name, request, receipt: copy(receipt, "receipt") });
      return receipt;
    });
  }

  recordSuccess(output: Snapshot): void {
    const { recording, claim } = this;
    const { checkpoint, effectCalls } = this.additions;
    Object.assign(recording.artifacts, this.files);
    if (checkpoint) {
      recording.checkpoints.push(copy(checkpoint, "checkpoint"));
      recording.nextAction = undefined;
    }
    const hasOwnEffects = effectCalls.some(({ method }) => method === "effect");
    if (!claim.effect || !this.hasStarted || hasOwnEffects) return;
    recording.effects.push({
      name: claim.handler,
      request: this.input,
      receipt: unpack(copy(output, "output"), "output"),
    });
  }

  /** The run checks for cancellations itself, before time passes. */
  override pollForCancellation(): void {}

  /** A failure that matters ends up in the run's error. */
  protected override warnOfFailure(): void {}
}
