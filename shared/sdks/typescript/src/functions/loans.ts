// Lends signals to an async helper that has lost its race.
//
// Such a helper may act on a signal (`stopped = true`), or only return it to a race that is over.
// Only running it tells which. If it returns a result that nothing reads, the next wait gets the
// signal as well, and the calls that the helper has made for it are not made again.

import { Permanent } from "../errors.js";
import type { CallSpec } from "./call.js";
import { creating, type PromiseNode } from "./promises.js";

/** The code that runs because a helper has received a signal. */
export interface Origin {
  /** Notes a call. Returns the promise of an earlier call that stands for it, if any. */
  onCall(spec: CallSpec, promise: Promise<unknown>): Promise<unknown> | undefined;
}

export interface LoanHost {
  onChange(): void;
  fail(error: Error): void;
}

interface Made {
  args: string | undefined;
  promise: Promise<unknown>;
}

/** Returns the async functions that the result of a wait would continue, innermost first. */
export function helpersOf(wait: PromiseNode): PromiseNode[] {
  return wait.branch().filter(({ site }) => site !== undefined);
}

export class Loan<Signal> implements Origin {
  readonly signals: Signal[] = [];
  /**
   * - `acted`: the helper has returned nothing, so it has consumed its signals.
   * - `answered`: it has returned a boolean, which only its own caller can have missed.
   * - `unread`: it has returned anything else, or thrown.
   */
  state: "running" | "acted" | "answered" | "unread" | "read" | "returned" = "running";

  private readonly sites: Set<string | undefined>;
  /** The helper's calls by target, oldest first. */
  private readonly calls = new Map<string, Made[]>();

  constructor(
    private readonly name: string,
    wait: PromiseNode,
    helper: PromiseNode,
    private readonly host: LoanHost,
  ) {
    this.sites = new Set(helpersOf(wait).map(({ site }) => site));
    // A callback or a race that is written by hand makes a result even of `undefined`.
    const isPassedOn = helper
      .branch()
      .some(({ callback, readers }) => callback || readers.some(({ kind }) => kind === "manual"));
    for (const node of wait.branch()) node.onLateRead = (reader) => this.onRead(reader);
    helper.beforeSettling = () => {
      if (helper.isWanted) this.end("read");
    };
    const onValue = (value: unknown) => {
      if (value === undefined && !isPassedOn) this.end("acted");
      else this.end(typeof value === "boolean" ? "answered" : "unread");
    };
    const onError = () => this.end("unread");
    creating(null, () => Promise.prototype.then.call(helper.promise, onValue, onError));
  }

  /** Call it just before `wait` receives the signal. */
  add(signal: Signal, wait: PromiseNode): void {
    this.signals.push(signal);
    for (const node of wait.branch()) node.origin = this;
  }

  onCall({ target, args }: CallSpec, promise: Promise<unknown>): undefined {
    if (this.state !== "running") return;
    const made = this.calls.get(target) ?? [];
    made.push({ args: args?.json, promise });
    this.calls.set(target, made);
  }

  /** Returns the call of the same helper in which a wait is, if any. */
  successorOf(wait: PromiseNode): PromiseNode | undefined {
    return helpersOf(wait).findLast(({ site }) => this.sites.has(site));
  }

  /** Call it just before `wait` receives a returned signal. */
  passTo(wait: PromiseNode): void {
    const successor = this.successorOf(wait);
    if (!successor) return;
    const origin: Origin = {
      onCall: (spec) => (successor.isSettled ? undefined : this.take(spec)),
    };
    const callers = new Set(successor.branch());
    for (const node of wait.branch()) if (!callers.has(node)) node.origin = origin;
  }

  private take({ name, target, args }: CallSpec): Promise<unknown> | undefined {
    const made = this.calls.get(target);
    if (!made?.length) return undefined;
    const index = made.findIndex((it) => it.args === args?.json);
    if (index >= 0) return made.splice(index, 1)[0]?.promise;
    this.refuse(`has already called ${name} for it, with other arguments`);
    return new Promise(() => {});
  }

  private end(state: this["state"]): void {
    if (this.state !== "running") return;
    this.state = state;
    this.host.onChange();
  }

  private onRead({ kind, origin }: PromiseNode): void {
    if (kind === "passive" || origin === this) return;
    if (this.state === "returned")
      this.refuse("was awaited after a later wait had received it too");
    this.state = "read";
    this.host.onChange();
  }

  private refuse(problem: string): void {
    this.host.fail(
      new Permanent(
        `an async function received ${this.name} after it had lost a race, and ${problem}; ` +
          "race the same promise again, or pass the wait a `signal` and abort it after the race",
      ),
    );
  }
}
