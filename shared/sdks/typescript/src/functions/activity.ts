// What the code of one function waits for, other than its calls.

import { createHook } from "node:async_hooks";
import { timerWork } from "./background.js";
import { checkHandover } from "./contention.js";
import { activeTask, runOutsideTask } from "./context.js";
import type { Execution } from "./execution.js";
import { framesBelow } from "./frames.js";
import { followPromises, type PromiseNode, wrappingPromise } from "./promises.js";
import type { Timeout } from "./timers.js";

/** A longer timer that is not durable is taken for a timeout, which the code does not await. */
const TIMER_MS_MAX = 5000;
/** The resources that run one callback and are then done. */
const REQUEST =
  /^(FSREQ\w+|FILEHANDLECLOSEREQ|\w+(REQ|CONNECT)WRAP|QUERYWRAP|PROCESSWRAP|Immediate)$/;
/** These may be synchronous, unless they have a callback or belong to Web Crypto. */
const CRYPTO_JOB = /^(?!HTTP)[A-Z0-9]+REQUEST$/;
const WEB_CRYPTO = "node:internal/crypto/webcrypto";
const WEB_CRYPTO_FRAMES_MAX = 12;
/** The other resources of Node itself, such as sockets. */
const HANDLE = /^[A-Z0-9]+$/;

interface Resource {
  ondone?: unknown;
  _destroyed?: boolean;
}

/** The unfinished requests of all functions, by async ID. */
const requesters = new Map<number, Activity>();

const resources = createHook({
  init(id, type, _trigger, resource) {
    if (type !== "PROMISE" && type !== "TickObject") currentActivity()?.start(id, type, resource);
  },
  after(id) {
    requesters.get(id)?.finish(id);
  },
});

/** Runs a callback when the microtask queue is empty, before any timer or I/O. */
export function afterMicrotasks(callback: () => void): void {
  runOutsideTask(() => queueMicrotask(() => process.nextTick(callback)));
}

/** Each copy of the package follows the functions that its own workers run. */
export function currentActivity(): Activity | undefined {
  const activity = activeTask()?.execution.activity;
  return activity instanceof Activity ? activity : undefined;
}

export class Activity {
  /** Whether the code is reacting to an event that replay repeats in the same order. */
  isInTurn = false;
  /** Whether the code has started I/O, whose order replay cannot repeat. */
  hasUsedIo = false;
  /** Whether anything other than its journal and timers has made the code continue. */
  wasResumed = false;
  /** The number of its own manual promises that the code has settled in this turn. */
  settlements = 0;
  /** The number of ranks that its turns have assigned. */
  ranks = 0;

  private readonly requests = new Map<number, { resource: Resource; mayBeSync: boolean }>();
  /** The promises that wrap I/O. */
  private readonly io = new Set<PromiseNode>();
  /** The promises that unknown code settles: another branch, another task or a shared socket. */
  private readonly waits = new Set<PromiseNode>();
  /** The same, including those without a reader. */
  private readonly open = new Set<PromiseNode>();
  private isClosed = false;

  constructor(readonly execution: Execution) {
    resources.enable();
    followPromises(currentActivity);
  }

  /** Whether the code is certain to continue without a call's result. */
  get isBusy(): boolean {
    for (const [id, { resource, mayBeSync }] of this.requests) {
      if (mayBeSync ? resource.ondone : !resource._destroyed) return true;
      this.forget(id);
    }
    return someAwaited(this.io);
  }

  /** Whether the code may continue without a call's result. */
  get isWaiting(): boolean {
    return someAwaited(this.waits);
  }

  /** Whether the code has left a manual promise unsettled, even one that has lost a race. */
  get hasOpenPromises(): boolean {
    return this.open.size > 0;
  }

  /** Whether the calls so far came in the order that every replay repeats. */
  get isOrdered(): boolean {
    return !this.hasUsedIo && !this.wasResumed;
  }

  /** Marks the code as reacting to an event, until its microtasks have run. */
  beginTurn(onEnd: () => void): void {
    if (this.isInTurn) return;
    this.isInTurn = true;
    this.settlements = 0;
    afterMicrotasks(() => {
      this.isInTurn = false;
      onEnd();
    });
  }

  addWait(node: PromiseNode): void {
    this.waits.add(node);
    if (node.kind === "manual") this.open.add(node);
  }

  /** Notes what will settle a manual promise. */
  explain(node: PromiseNode, source: "io" | "timer"): void {
    this.execution.streams.noteUnrecorded(node);
    this.open.delete(node);
    if (!this.waits.delete(node) || source === "timer") return;
    this.io.add(node);
    this.hasUsedIo = true;
  }

  /** Notes that the code continues after a promise of another function. */
  removeWait(node: PromiseNode): void {
    if (node.kind !== "manual" && this.waits.delete(node)) this.resume();
  }

  onSettled(
    node: PromiseNode,
    promise: Promise<unknown>,
    by: Activity | undefined,
    isCallback: () => boolean,
  ): void {
    if (node.kind !== "manual") return;
    this.open.delete(node);
    const wasWaiting = this.waits.delete(node);
    if (this.isInTurn) this.settlements++;
    else if (wasWaiting && by?.isInTurn) {
      checkHandover(by.execution, this.execution, promise, isCallback());
    }
    if (this.io.delete(node) || (wasWaiting && !this.isInTurn)) this.resume();
  }

  start(id: number, type: string, resource: Resource): void {
    if (this.isClosed) return;
    const isCrypto = CRYPTO_JOB.test(type);
    const { streams } = this.execution;
    const isTimer = type === "Timeout" || type === "Immediate";
    if (isTimer && streams.isWatching && !wrappingPromise()) streams.noteWork(timerWork(resource));
    if (type === "Timeout") {
      const promise = wrappingPromise();
      const owner = this.execution.timers.adopt(resource as Timeout, promise);
      if (!owner && promise) this.explain(promise, "timer");
      if (!owner) this.execution.onAction();
      if (owner !== "code") return;
      if ((resource as Timeout)._idleTimeout > TIMER_MS_MAX) return;
    } else if (!isCrypto && !REQUEST.test(type)) {
      const promise = HANDLE.test(type) && wrappingPromise();
      if (promise) this.explain(promise, "io");
      return;
    }
    this.hasUsedIo ||= !isCrypto;
    this.requests.set(id, { resource, mayBeSync: isCrypto && !isInWebCrypto() });
    requesters.set(id, this);
    const promise = !isCrypto && type !== "Timeout" && wrappingPromise();
    if (promise) this.explain(promise, "io");
  }

  finish(id: number): void {
    this.forget(id);
    this.hasUsedIo = true;
    this.resume();
  }

  close(): void {
    this.isClosed = true;
    for (const id of this.requests.keys()) this.forget(id);
  }

  private resume(): void {
    this.wasResumed = true;
    this.execution.onResumed();
  }

  private forget(id: number): void {
    this.requests.delete(id);
    requesters.delete(id);
  }
}

function isInWebCrypto(): boolean {
  const frames = framesBelow(isInWebCrypto, WEB_CRYPTO_FRAMES_MAX);
  return frames.some((frame) => frame.getFileName() === WEB_CRYPTO);
}

/** Drops the promises that have lost their races, until one has a reader again. */
function someAwaited(nodes: Set<PromiseNode>): boolean {
  for (const node of nodes) {
    if ((node.kind !== "manual" || node.readers.length > 0) && node.isWanted) return true;
    nodes.delete(node);
    node.whenRead(() => node.isSettled || nodes.add(node));
  }
  return false;
}
