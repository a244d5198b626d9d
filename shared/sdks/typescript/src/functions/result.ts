// The promise that a call returns to the code.

import { types } from "node:util";
import { type CallSpec, outputOf } from "./call.js";
import { runOutsideTask } from "./context.js";
import { creating, nodeOf, ObservedPromise, type PromiseNode } from "./promises.js";
import type { JournalEntry } from "./protocol.js";

export class Result {
  readonly promise: Promise<unknown>;
  readonly node: PromiseNode;
  isSettled = false;

  private resolvers!: [resolve: (value: unknown) => void, reject: (error: unknown) => void];

  constructor(
    private readonly read: NonNullable<CallSpec["read"]> = outputOf,
    /** Waits for an asynchronous `read`, and passes on its outcome. */
    private readonly hold: (value: Promise<unknown>, result: Result) => void,
  ) {
    this.promise = creating(
      "derived",
      () =>
        new ObservedPromise((...resolvers) => {
          this.resolvers = resolvers;
        }),
    );
    this.node = nodeOf(this.promise) as PromiseNode;
    // The call may fail while the code awaits another one, or has abandoned this one.
    creating(null, () => Promise.prototype.then.call(this.promise, undefined, () => {}));
  }

  settle(entry: JournalEntry): void {
    if (this.isSettled) return;
    this.isSettled = true;
    try {
      const value = runOutsideTask(() => this.read(entry));
      if (types.isPromise(value)) this.hold(value, this);
      else this.resolve(value);
    } catch (error) {
      this.reject(error);
    }
  }

  resolve(value: unknown): void {
    this.isSettled = true;
    this.resolvers[0](value);
  }

  reject(error: unknown): void {
    this.isSettled = true;
    this.resolvers[1](error);
  }
}
