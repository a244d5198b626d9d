// Follows the promises of task code, to know where the result of a call would go.
//
// JavaScript has no cancellation: the loser of a race simply has no reader any more. The graph
// finds such promises, and the ones that nothing awaits. An edge that it cannot follow ends in an
// `unknown` node, which counts as a reader.

import { promiseHooks } from "node:v8";
import type { Activity } from "./activity.js";
import { promiseWork } from "./background.js";
import { type Callback, isForEffect } from "./callbacks.js";
import {
  type CallSite,
  currentFile,
  framesBelow,
  isApplication,
  isCode,
  isPromiseConstructor,
  isSameFunction,
} from "./frames.js";
import type { Origin } from "./loans.js";
import { SINCE } from "./versions.js";

/** The number of frames in which to look for an enclosing `new Promise`. */
const EXECUTOR_FRAMES_MAX = 12;
/** Keeps the cost of a call constant at the head of a long chain of promises. */
const VISITS_MAX = 100;
/** A rank has a number for its turn, and one for each `await` since, up to this length. */
const RANK_PREFIX_MAX = 23;
const COMBINATORS = ["all", "allSettled", "any", "race"] as const;
/** The built-ins that derive a promise from others, and the most frames up to their caller. */
const CHAINING = new Set<unknown>(["then", ...COMBINATORS]);
const CHAINING_FRAMES_MAX = 6;
const FILE = currentFile();

type Kind =
  /** Created by `new Promise`, so any code can settle it. */
  | "manual"
  /** The promise of an async function or a built-in. */
  | "async"
  /** The result of `then`, or a call. */
  | "derived"
  /** The result of `catch`, which reads no value. */
  | "passive"
  /** The result of `then`, or the continuation of an `await` in an unknown function. */
  | "unknown";

/** A stack frame, or the name that `announceAsync` has provided instead. */
type Frame = CallSite | string;

export class PromiseNode {
  isSettled = false;
  /** The number of readers that it has had, including those after it settled. */
  reads = 0;
  /** The promises that wait for this one. */
  readers: PromiseNode[] = [];
  /** For possible background work: all readers so far, also after it has settled. */
  declare allReaders?: PromiseNode[];
  /** For one of those: whether `then` or a combinator has created it, rather than `await`. */
  declare isChained?: true;
  /** Whether it was created deep in a library during a stream. Its readers need no stack trace. */
  declare isInternal?: boolean;
  /** The call whose result led to this promise. It identifies a branch of the code. */
  cause: string;
  /** Orders the branches that have the same cause. */
  readonly rank: string;
  /** Whether its next job adopts another promise, rather than running a callback. */
  isAdopting: boolean;
  /** For the wrapper that `await` creates, the async function. */
  awaiter: PromiseNode | undefined;
  /** For the result of `then`, its callback. */
  callback: Callback | undefined;
  /** For the promise of an async function that has not ended: itself, and the function's frame. */
  promise: Promise<unknown> | undefined;
  frame: Frame | undefined;
  /** Inherited by the promises that its job creates. */
  origin: Origin | undefined = currentOrigin();
  beforeSettling: (() => void) | undefined;
  /** Called for each reader that it gains once it has settled. */
  onLateRead: ((reader: PromiseNode) => void) | undefined;
  private watchers: (() => void)[] | undefined;
  /** Marks it as visited, which is cheaper than a set for each search. */
  private lastSearch = 0;

  constructor(
    readonly activity: Activity | undefined,
    public kind: Kind,
    public source?: PromiseNode,
  ) {
    this.cause = cause;
    this.rank = activity ? nextRank(activity) : "";
    this.isAdopting = kind === "manual" || kind === "async";
  }

  /** Whether code would receive the value, or may still ask for it. */
  get isWanted(): boolean {
    return this.reaches(isDestination, true);
  }

  /**
   * Whether it has lost a race, and only callbacks that nothing awaits would receive the value. The
   * cost is bounded: a longer chain counts as awaited.
   */
  get hasLost(): boolean {
    let [visits, isRaced] = [0, false];
    const isAwaited = this.reaches((node) => {
      isRaced ||= node.readers.some((it) => it.isSettled);
      return (isDestination(node) && !node.callback) || ++visits > VISITS_MAX;
    }, true);
    return isRaced && !isAwaited;
  }

  get wasRead(): boolean {
    return this.reads > 0;
  }

  /** Whether the code has asked for the value. */
  get isRead(): boolean {
    return !this.readers.every(isSilenced);
  }

  /** Whether nothing awaits the promise, not even a race that it has lost. */
  get isFloating(): boolean {
    return !this.isNear(({ kind, isSettled }) => isSettled || kind === "unknown");
  }

  /** The first callback that the value would reach which has an effect rather than a result. */
  get effect(): Callback | undefined {
    let effect: Callback | undefined;
    this.reaches(({ callback }) => {
      if (callback && isForEffect(callback)) effect = callback;
      return effect !== undefined;
    }, true);
    return effect;
  }

  /** Identifies the code of an async function that has not ended. */
  get site(): string | undefined {
    const { frame } = this;
    return typeof frame === "object" ? `${frame.getFileName()}:${frame.getPosition()}` : frame;
  }

  /** Returns this promise and the nearest unsettled ones that it leads to, in order of distance. */
  branch(): PromiseNode[] {
    const nodes: PromiseNode[] = [];
    this.reaches((node) => nodes.push(node) >= VISITS_MAX, true);
    return nodes;
  }

  /** The promises without readers that this one leads to. */
  get ends(): PromiseNode[] {
    const ends: PromiseNode[] = [];
    this.reaches((node) => {
      if (node.readers.length === 0) ends.push(node);
      return false;
    });
    return ends;
  }

  /** Like `reaches`, at a bounded cost. A longer chain counts as a match. */
  isNear(matches: (node: PromiseNode) => boolean): boolean {
    let visits = 0;
    return this.reaches((node) => matches(node) || ++visits > VISITS_MAX);
  }

  /** Whether this promise, or one that it leads to, matches. Searches cannot be nested. */
  private reaches(matches: (node: PromiseNode) => boolean, onlyUnsettled = false): boolean {
    const search = ++searches;
    const queue: PromiseNode[] = [this];
    this.lastSearch = search;
    for (const node of queue) {
      if (onlyUnsettled && node.isSettled) continue;
      if (matches(node)) return true;
      for (const reader of node.readers) {
        if (reader.lastSearch !== search) queue.push(reader);
        reader.lastSearch = search;
      }
    }
    return false;
  }

  /** Calls `watcher` once, when this promise, or one that it leads to, gains a reader. */
  whenRead(watcher: () => void): void {
    let isCalled = false;
    const once = () => {
      if (!isCalled) watcher();
      isCalled = true;
    };
    this.reaches((node) => {
      node.watchers ??= [];
      node.watchers.push(once);
      return false;
    }, true);
  }

  addReader(reader: PromiseNode): void {
    this.reads++;
    this.allReaders?.push(reader);
    if (this.isSettled) {
      this.onLateRead?.(reader);
      return;
    }
    // Most promises have one reader, and `push` would reserve room for 17.
    if (this.readers.length === 0) this.readers = [reader];
    else this.readers.push(reader);
    for (const watcher of this.watchers?.splice(0) ?? []) watcher();
  }
}

/** Whether a value that reaches this promise stays there, for the code to read. */
function isDestination(node: PromiseNode): boolean {
  return !isSilenced(node) && node.readers.every(isSilenced);
}

/** `catch` alone only silences a promise that the code will await later. */
function isSilenced({ kind, readers }: PromiseNode): boolean {
  return kind === "passive" && readers.length === 0;
}

/** Its constructor returns the promise, so that a subclass adds its private field to that. */
class Extension {
  constructor(promise: object) {
    // biome-ignore lint/correctness/noConstructorReturn: cheaper than a WeakMap, and as invisible
    return promise;
  }
}

class Tagged extends Extension {
  readonly #node: PromiseNode;

  constructor(promise: object, node: PromiseNode) {
    super(promise);
    this.#node = node;
  }

  static nodeOf(promise: object): PromiseNode | undefined {
    return #node in promise ? promise.#node : undefined;
  }
}

export const { nodeOf } = Tagged;

let currentActivity: (() => Activity | undefined) | undefined;
/** The promise whose job is running, and whether that job adopts another promise. */
let running: PromiseNode | undefined;
let isAdoption = false;
let cause = "";
/** The number of ranks that this job has assigned. */
let ranks = 0;
/** The number of searches of the graph so far. */
let searches = 0;
/** The async functions that this job has entered, and the last manual promise that it created. */
let entered: Promise<unknown>[] = [];
let lastManual: PromiseNode | undefined;
/** The function that has created that promise with `Promise.withResolvers`, if any. */
let lastCreator: CallSite | undefined;
/** The observed promise that `await` is about to wrap. */
let awaited: object | undefined;
/** The combinator that is attaching itself to its members. */
let combining: { result?: PromiseNode } | undefined;
/** The kind of the next promise, where the caller knows it. `null` leaves it out of the graph. */
let forced: Kind | null | undefined;
/** The name of the SDK's own async function that creates the next promise. */
let announced: string | undefined;

/** A promise whose readers are all known, since `await` cannot bypass its `then`. */
export class ObservedPromise<T = unknown> extends Promise<T> {
  static override readonly [Symbol.species] = Promise;

  static {
    Object.defineProperty(ObservedPromise, "name", { value: "Promise" });
    Object.defineProperty(ObservedPromise.prototype, "constructor", {
      get() {
        awaited = this;
        return ObservedPromise;
      },
    });
  }

  // biome-ignore lint/suspicious/noThenProperty: this is a promise
  override then<A = T, B = never>(
    onValue?: ((value: T) => A | PromiseLike<A>) | null,
    onError?: ((error: unknown) => B | PromiseLike<B>) | null,
  ): Promise<A | B> {
    const promise = creating(onValue ? "derived" : "passive", () => super.then(onValue, onError));
    if (isAdoption) return promise;
    // A race that is written by hand passes the result to the promise that it is constructing.
    const race = enclosingExecutor();
    const node = nodeOf(promise);
    if (race) node?.addReader(race);
    else if (node && typeof onValue === "function") node.callback = onValue;
    return Object.setPrototypeOf(promise, ObservedPromise.prototype);
  }
}

/** Runs a function that creates one promise. */
export function creating<T>(kind: Kind | null, create: () => T): T {
  forced = kind;
  try {
    return create();
  } finally {
    forced = undefined;
  }
}

/**
 * Names the async function of the SDK that the caller is about to call, which saves reading the
 * stack for its promise. No other promise may be created in between.
 */
export function announceAsync(name: string): void {
  if (currentActivity) announced = name;
}

/** Notes a reader outside the task. */
export function markAsRead(promise: Promise<unknown>): void {
  nodeOf(promise)?.addReader(new PromiseNode(undefined, "unknown"));
}

/** Returns the async functions that this job has entered, and makes them observed. */
export function enteredFunctions(): PromiseNode[] {
  const nodes = entered.flatMap((promise) => nodeOf(promise) ?? []);
  observeCallers();
  return nodes;
}

/** Makes the async functions that are making a call observed, to follow its result through them. */
export function observeCallers(): void {
  for (const promise of entered.splice(0)) {
    const node = nodeOf(promise);
    if (node?.isSettled === false && node.readers.length === 0) {
      Object.setPrototypeOf(promise, ObservedPromise.prototype);
    }
  }
}

/** Returns the promise whose `new Promise` callback is running, if any. */
export function enclosingExecutor(): PromiseNode | undefined {
  if (!lastManual || lastManual.isSettled) return undefined;
  const frames = framesBelow(enclosingExecutor, EXECUTOR_FRAMES_MAX);
  return frames.some(isPromiseConstructor) ? lastManual : undefined;
}

/**
 * Returns the promise that wraps the timer or I/O that is being started, if any. With
 * `Promise.withResolvers`, the function that starts it takes the place of the callback.
 */
export function wrappingPromise(): PromiseNode | undefined {
  const creator = lastCreator;
  if (!creator || !lastManual || lastManual.isSettled) return enclosingExecutor();
  const frames = framesBelow(wrappingPromise, EXECUTOR_FRAMES_MAX);
  // The frames above Node's belong to the hook.
  const callers = frames.slice(frames.findIndex((it) => !isCode(it)));
  // Other code may call functions that have nothing to do with its promise.
  const starters = isCode(creator) ? callers.filter(isCode).slice(0, 1) : callers;
  return starters.some((it) => isSameFunction(it, creator)) ? lastManual : enclosingExecutor();
}

export function currentOrigin(): Origin | undefined {
  return running?.origin;
}

/** Identifies the branch of the code that is running. */
export function currentBranch(activity: Activity): { cause: string; rank: string } {
  return { cause, rank: nextRank(activity) };
}

/** After I/O, a branch extends the rank that it had before, which the order of I/O cannot change. */
function nextRank(activity: Activity): string {
  if (activity.isInTurn) return (++activity.ranks).toString(36).padStart(5, "0");
  if (!running) return "0";
  return running.rank.slice(0, RANK_PREFIX_MAX) + (++ranks).toString(36).padStart(3, "0");
}

/** Runs task code that is not the job of one of its promises. */
export function startBranch(from: string, run: () => void): void {
  leaveJob();
  cause = from;
  try {
    run();
  } finally {
    leaveJob();
  }
}

/** Starts to follow the promises that are created while `activity` returns one. Idempotent. */
export function followPromises(activity: () => Activity | undefined): void {
  if (currentActivity) return;
  currentActivity = activity;
  promiseHooks.createHook({ init: onInit, settled: onSettled, before: enterJob, after: leaveJob });
  for (const name of COMBINATORS) followCombinator(name);
}

function onInit(promise: Promise<unknown>, parent: Promise<unknown> | undefined): void {
  const isWrapper = awaited !== undefined && parent !== undefined && parent !== awaited;
  const name = announced;
  awaited = announced = undefined;
  if (forced === null) return;
  const activity = currentActivity?.();
  const source = parent && nodeOf(parent);
  if (!activity) {
    if (parent) markAsRead(parent);
    return;
  }
  const { streams } = activity.execution;
  let node: PromiseNode;
  if (isWrapper && !forced) {
    node = new PromiseNode(activity, "async");
    node.awaiter = source;
    const race = source?.readers.length === 0 && enclosingExecutor();
    if (race) source.addReader(race);
  } else if (parent) {
    const reader = isAdoption ? running : (source?.awaiter ?? combining?.result);
    node = new PromiseNode(activity, forced ?? (reader ? "derived" : "unknown"), source);
    if (reader) node.addReader(reader);
    source?.addReader(node);
    if (source && source.activity !== activity && !source.isSettled) activity.addWait(node);
  } else if (forced || combining) {
    node = new PromiseNode(activity, forced ?? "async");
    if (combining) combining.result ??= node;
  } else if (name) node = enter(promise, activity, name);
  else {
    const frames = framesBelow(onInit, 3);
    node = classify(promise, activity, frames);
    if (streams.isWatching) node.isInternal = !frames.some(isApplication);
  }
  new Tagged(promise, node);
  if (source?.isInternal) node.isInternal = true;
  if (node.isInternal || !(streams.isWatching || source?.allReaders)) return;
  const creator = parent || combining ? chainerOf(node) : node.frame;
  if (!streams.isWatching || typeof creator !== "object" || !isApplication(creator)) return;
  if (!enclosingExecutor()) streams.noteWork(promiseWork(node, creator));
}

/** Returns the code that is creating a promise with `then` or a combinator, if any. */
function chainerOf(node: PromiseNode): CallSite | undefined {
  const [top, ...callers] = framesBelow(onInit, CHAINING_FRAMES_MAX);
  if (top?.getFileName() || !CHAINING.has(top?.getFunctionName())) return undefined;
  node.isChained = true;
  // If a promise adopts another, only the functions that await it follow, which create nothing.
  return callers.find((it) => !it.isAsync() && it.getFileName() && it.getFileName() !== FILE);
}

function classify(
  promise: Promise<unknown>,
  activity: Activity,
  [top, ...callers]: CallSite[],
): PromiseNode {
  if (!top || !isPromiseConstructor(top)) {
    return top && isCode(top) ? enter(promise, activity, top) : new PromiseNode(activity, "async");
  }
  lastManual = new PromiseNode(activity, "manual");
  lastCreator = undefined;
  const files = callers.map((frame) => frame.getFileName()).join();
  // A web stream only waits for its own source and sink.
  if (files.includes("node:internal/webstreams")) return lastManual;
  if (top.getFunctionName() === "withResolvers") lastCreator = callers[0];
  activity.addWait(lastManual);
  // `fetch` creates no resource when it reuses a connection.
  if (files.includes("node:internal/deps/undici")) activity.explain(lastManual, "io");
  return lastManual;
}

/** Creates the node of an async function that has just been called. */
function enter(promise: Promise<unknown>, activity: Activity, frame: Frame): PromiseNode {
  const node = new PromiseNode(activity, "async");
  entered.push(promise);
  node.promise = promise;
  node.frame = frame;
  return node;
}

function onSettled(promise: Promise<unknown>): void {
  const node = nodeOf(promise);
  if (!node) return;
  node.beforeSettling?.();
  node.isSettled = true;
  node.readers = [];
  node.source = node.awaiter = node.callback = node.promise = node.frame = undefined;
  if (node.kind !== "manual") node.cause = cause;
  const isCallback = () => framesBelow(onSettled, 2).every((frame) => !isCode(frame));
  node.activity?.onSettled(node, promise, currentActivity?.(), isCallback);
}

function enterJob(promise: Promise<unknown>): void {
  running = nodeOf(promise);
  if (!running) return;
  const { source, activity } = running;
  isAdoption = running.isAdopting;
  running.isAdopting = true;
  // A manual promise is settled by another branch, such as the last holder of a permit.
  const isOwn = source && source.activity === activity && source.kind !== "manual";
  cause = isOwn && source.cause !== "" && !isAdoption ? source.cause : running.cause;
  activity?.removeWait(running);
}

function leaveJob(): void {
  running = lastManual = lastCreator = awaited = undefined;
  isAdoption = false;
  cause = "";
  ranks = 0;
  if (entered.length > 0) entered = [];
}

/** No hook links the members of a combinator to its result. Outside a task, nothing changes. */
function followCombinator(name: (typeof COMBINATORS)[number]): void {
  Promise[name] = new Proxy(Promise[name], {
    apply(combine, type, [members]) {
      const activity = currentActivity?.();
      if (!activity || typeof members?.[Symbol.iterator] !== "function") {
        return Reflect.apply(combine, type, [members]);
      }
      let list: unknown[];
      try {
        // A generator's own promises are not members.
        list = [...members];
      } catch (error) {
        return Promise.reject(error);
      }
      const attaching: typeof combining = {};
      combining = attaching;
      try {
        let result = Reflect.apply(combine, type, [list]);
        combining = undefined;
        if (name === "allSettled" || name === "any")
          result = passCancellation(name, result, activity);
        const isObserved = list.some((member) => member instanceof ObservedPromise);
        return isObserved && type === Promise
          ? Object.setPrototypeOf(result, ObservedPromise.prototype)
          : result;
      } finally {
        combining = undefined;
      }
    },
  }) as never;
}

/** These two swallow rejections, so code without any `catch` would carry on after its cancellation. */
function passCancellation(
  name: "allSettled" | "any",
  result: Promise<unknown>,
  { execution }: Activity,
): Promise<unknown> {
  // During a cleanup, the code may well collect its cancelled branches in this way.
  if (execution.runtime < SINCE.abandonedCalls || execution.cleanup?.hasBegun) return result;
  const check = (reasons: unknown[]) => {
    const { cleanup } = execution;
    if (cleanup && reasons.includes(cleanup.error)) throw cleanup.error;
  };
  const onSettled = (outcomes: unknown) => {
    check((outcomes as PromiseRejectedResult[]).map(({ reason }) => reason));
    return outcomes;
  };
  const onRejected = (error: unknown) => {
    if (error instanceof AggregateError) check(error.errors);
    throw error;
  };
  return creating("derived", () =>
    name === "any" ? result.then(undefined, onRejected) : result.then(onSettled),
  );
}
