// The effects of a simulated task's failed calls, which an identical call must not repeat.

import { isDeepStrictEqual } from "node:util";

/** Stands for a step's declared effect. No other effect has this name. */
export const DECLARED = "";

export interface DeclaredRequest {
  args: unknown;
  captured: unknown;
}

/** The number of calls of one step from which the server treats them as independent. */
const BATCH_MIN = 10;

/** How often an effect checks whether a cancelled call has ended. */
export const RECHECK_MS = 500;

let ticks = 0;

/** A call of a step or of a child task. */
export interface EffectCall {
  target: string;
  request: DeclaredRequest;
  madeAt: number;
  /** When the code stopped waiting for it. */
  cancelledAt?: number;
}

/** An effect that has happened, or may have. */
export interface SentEffect {
  identity: [handler: string, name: string, request: unknown];
  key: string;
  call: EffectCall;
  /** Whether it has a receipt, or a later effect may have reversed it. */
  needsDecision: boolean;
}

/** A task, and its call that leads to a retry. */
type Level = [FailedEffects, EffectCall];

export class FailedEffects {
  /** When this task's code saw each failure. */
  private readonly failed = new Map<SentEffect, number>();
  /** When each call with a side effect ended. */
  private readonly sent = new Map<EffectCall, number>();
  private readonly counts = new Map<string, number>();
  /** The cancelled calls that are still running, and whether each is a child task. */
  private readonly cancelling = new Map<EffectCall, boolean>();

  constructor(private readonly parent?: Level) {}

  begin(target: string, request: DeclaredRequest): EffectCall {
    this.counts.set(target, (this.counts.get(target) ?? 0) + 1);
    return { target, request, madeAt: ++ticks };
  }

  ofChild(kind: string, args: unknown): FailedEffects {
    return new FailedEffects([this, this.begin(kind, { args, captured: undefined })]);
  }

  cancel(call: EffectCall, isChild = false): void {
    call.cancelledAt ??= ++ticks;
    this.cancelling.set(call, isChild);
  }

  cancelInParent(): void {
    this.parent?.[0].cancel(this.parent[1], true);
  }

  /** Returns whether a cancelled call that this one may repeat is still running. */
  mustWait(call: EffectCall): boolean {
    const isSame = (it: EffectCall) =>
      it.target === call.target && isDeepStrictEqual(it.request.args, call.request.args);
    return this.path(call).some(([task, own]) =>
      [...task.cancelling].some(
        ([it, isChild]) => (it.cancelledAt ?? 0) < own.madeAt && (isChild || isSame(it)),
      ),
    );
  }

  end(call: EffectCall, hasSent: boolean, failed: Iterable<SentEffect>): void {
    this.cancelling.delete(call);
    const endedAt = call.cancelledAt ?? ++ticks;
    if (hasSent) this.sent.set(call, endedAt);
    for (const effect of failed) this.failed.set(effect, endedAt);
  }

  passToParent(): void {
    if (!this.parent) return;
    for (const [effect, failedAt] of this.failed) {
      const now = { ...effect.call, madeAt: ++ticks };
      effect.needsDecision ||= this.mayBeReversed(effect, failedAt, now);
    }
    const [parent, call] = this.parent;
    parent.end(call, this.sent.size > 0, this.failed.keys());
  }

  /** Returns whether a declared effect has a call's arguments, but none its captured values. */
  hasOtherCaptures(call: EffectCall): boolean {
    const sameArgs = this.path(call)
      .flatMap(([task, own]) => task.seenBy(own))
      .filter(([{ identity }]) => identity[0] === call.target && identity[1] === DECLARED)
      .map(([{ identity }]) => identity[2] as DeclaredRequest)
      .filter(({ args }) => isDeepStrictEqual(args, call.request.args));
    return sameArgs.length > 0 && !sameArgs.some((it) => isDeepStrictEqual(it, call.request));
  }

  /** Removes and returns the oldest identical effect of the nearest task that has one. */
  take(call: EffectCall, identity: SentEffect["identity"]): SentEffect | undefined {
    const path = this.path(call);
    for (const [depth, [task, own]] of path.entries()) {
      const found = task.seenBy(own).find(([it]) => isDeepStrictEqual(it.identity, identity));
      if (!found) continue;
      const [effect, failedAt] = found;
      task.failed.delete(effect);
      effect.needsDecision ||= path
        .slice(0, depth + 1)
        .some(([below, it]) => below.mayBeReversed(effect, failedAt, it));
      return effect;
    }
    return undefined;
  }

  private path(call: EffectCall): Level[] {
    return [[this, call], ...(this.parent ? this.parent[0].path(this.parent[1]) : [])];
  }

  private seenBy(call: EffectCall): [SentEffect, number][] {
    return [...this.failed].filter(([, failedAt]) => failedAt < call.madeAt);
  }

  private mayBeReversed(effect: SentEffect, failedAt: number, own: EffectCall): boolean {
    const isBatch = (this.counts.get(own.target) ?? 0) > BATCH_MIN;
    return [...this.sent].some(
      ([it, endedAt]) =>
        failedAt < it.madeAt &&
        endedAt < own.madeAt &&
        !(it.target === own.target && (isBatch || isDeepStrictEqual(it.request, own.request))) &&
        isRelated(it, effect.call),
    );
  }
}

function isRelated(first: EffectCall, second: EffectCall): boolean {
  const own = valuesOf(first.request);
  const others = new Set(valuesOf(second.request));
  return own.length === 0 || others.size === 0 || own.some((it) => others.has(it));
}

function valuesOf(value: unknown): string[] {
  if (typeof value === "string" || typeof value === "number") {
    return String(value).match(/[^/?=&]+/g) ?? [];
  }
  return value && typeof value === "object" ? Object.values(value).flatMap(valuesOf) : [];
}
