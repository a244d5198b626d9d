// Detects a forgotten `await` on `attempt.effect` or `attempt.source`.

import { Permanent } from "../errors.js";

/** `await` bypasses the `then` method of a plain promise, but not that of a subclass. */
class ObservedPromise<T> extends Promise<T> {
  isObserved = false;

  // biome-ignore lint/suspicious/noThenProperty: this class is a promise
  override then<A = T, B = never>(
    onValue?: ((value: T) => A | PromiseLike<A>) | null,
    onError?: ((error: unknown) => B | PromiseLike<B>) | null,
  ): Promise<A | B> {
    this.isObserved = true;
    return super.then(onValue, onError);
  }
}

/** One call of `attempt.effect` or `attempt.source`. */
export class EffectCall<T = unknown> {
  readonly promise: ObservedPromise<T>;
  private state: "pending" | "performed" | "failed" = "pending";

  constructor(
    private readonly name: string,
    perform: () => Promise<T>,
    readonly method: "effect" | "source" = "effect",
  ) {
    this.promise = new ObservedPromise((resolve) => resolve(perform()));
    const settle = (state: typeof this.state) => () => {
      this.state = state;
    };
    Promise.prototype.then.call(this.promise, settle("performed"), settle("failed"));
  }

  /** Whether a success of the handler would hide that the effect has not been performed. */
  get isLost(): boolean {
    return this.state === "pending" || (this.state === "failed" && !this.promise.isObserved);
  }

  notAwaited(): Permanent {
    const { method, name } = this;
    return new Permanent(`${method} ${name} was not awaited; write \`await attempt.${method}(…)\``);
  }
}
