// The effects of a simulated task's failed calls, which an identical call must not repeat.

import { isDeepStrictEqual } from "node:util";

/** Stands for a step's declared effect. No other effect has this name. */
export const DECLARED = "";

export interface DeclaredRequest {
  args: unknown;
  context: unknown;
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
  hasEnded?: true;
  /** The effects behind its result, including those of a child task's calls. */
  confirmed: SentEffect[];
  /** The calls of its child task, and of that task's descendants. */
  below: EffectCall[];
}

/** An effect that has happened, or may have. */
export interface SentEffect {
  identity: [handler: string, name: string, request: unknown];
  key: string;
  call: EffectCall;
  /** Whether it has a receipt, or a later effect may have reversed it. */
  needsDecision: boolean;
}

type Request = Pick<EffectCall, "target" | "request">;

/** A task, and its call that leads to a retry. */
type Level = [FailedEffects, EffectCall];

export class FailedEffects {
  /** When this task's code saw each failure. */
  private readonly failed = new Map<SentEffect, number>();
  /** When each call with a side effect ended. */
  private readonly sent = new Map<EffectCall, number>();
  private readonly counts = new Map<string, number>();
  /** The cancelled or abandoned calls that are running, and whether each delays all effects. */
  private readonly cancelling = new Map<EffectCall, boolean>();

  constructor(private readonly parent?: Level) {}

  begin(target: string, request: DeclaredRequest): EffectCall {
    this.counts.set(target, (this.counts.get(target) ?? 0) + 1);
    const call = { target, request, madeAt: ++ticks, confirmed: [], below: [] };
    for (const [, above] of this.path(call).slice(1)) above.below.push(call);
    return call;
  }

  ofChild(kind: string, args: unknown): FailedEffects {
    return new FailedEffects([this, this.begin(kind, { args, context: undefined })]);
  }

  /** Notes that the code no longer waits for a call, which may have ended. */
  discard(call: EffectCall, delaysAll = false): void {
    if (call.cancelledAt) return;
    call.cancelledAt = ++ticks;
    if (call.hasEnded) this.listConfirmed(call, call.cancelledAt);
    else this.cancelling.set(call, delaysAll);
  }

  discardInParent(delaysAll: boolean): void {
    this.parent?.[0].discard(this.parent[1], delaysAll);
  }

  /** Returns whether this child task or a descendant has made a call. */
  hasMade(target: string, args: unknown): boolean {
    const call = { target, request: { args, context: undefined } };
    return this.parent !== undefined && includes(this.parent[1], call);
  }

  /** Returns whether a cancelled call that this one may repeat is still running. */
  mustWait(call: EffectCall): boolean {
    return this.path(call).some(([task, own]) =>
      [...task.cancelling].some(
        ([it, delaysAll]) =>
          (it.cancelledAt ?? 0) < own.madeAt &&
          (delaysAll || isSame(it, own) || includes(it, call)),
      ),
    );
  }

  /** Records the end of a step. */
  end(call: EffectCall, effects: SentEffect[], hasSucceeded: boolean): void {
    call.confirmed = hasSucceeded ? effects : [];
    this.endCall(call, effects.length > 0, hasSucceeded ? [] : effects, hasSucceeded);
  }

  passToParent(hasCompleted: boolean): void {
    if (!this.parent) return;
    for (const [effect, failedAt] of this.failed) {
      const now = { ...effect.call, madeAt: ++ticks };
      effect.needsDecision ||= this.mayBeReversed(effect, failedAt, now);
    }
    const [parent, call] = this.parent;
    call.confirmed = [...this.sent.keys()].flatMap((it) => it.confirmed);
    parent.endCall(call, this.sent.size > 0, [...this.failed.keys()], hasCompleted);
  }

  /**
   * Returns whether a failed effect has a call's arguments, but none its context. A call that
   * `isOpaque` has no request to compare.
   */
  isDoubtful(call: EffectCall, isOpaque: boolean): boolean {
    const sameStep = this.path(call)
      .flatMap(([task, own]) => task.seenBy(own))
      .filter(([{ identity }]) => identity[0] === call.target && identity[1] === DECLARED)
      .map(([{ identity }]) => identity[2] as DeclaredRequest);
    if (isOpaque) return sameStep.length > 0;
    const sameArgs = sameStep.filter(({ args }) => isDeepStrictEqual(args, call.request.args));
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

  private endCall(call: EffectCall, hasSent: boolean, failed: SentEffect[], hasResult: boolean) {
    this.cancelling.delete(call);
    call.hasEnded = true;
    const endedAt = call.cancelledAt ?? ++ticks;
    if (hasSent) this.sent.set(call, endedAt);
    for (const effect of failed) this.failed.set(effect, endedAt);
    if (call.cancelledAt || !hasResult) this.listConfirmed(call, endedAt);
  }

  private listConfirmed(call: EffectCall, at: number): void {
    for (const effect of call.confirmed.splice(0)) this.failed.set(effect, at);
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

function includes(call: EffectCall, other: Request): boolean {
  return [call, ...call.below].some((it) => isSame(it, other));
}

function isSame(first: Request, second: Request): boolean {
  return (
    first.target === second.target && isDeepStrictEqual(first.request.args, second.request.args)
  );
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
