// The promise of a call. It knows its readers, and so whether the code would receive its value.
//
// It sees `then`, `await` and the combinators. An async function's own promise is an ordinary one,
// so a call that such a function awaits always has a reader.

import type { Result } from "./result.js";

/** The place of one promise in the chain from calls to their readers. */
export class Link {
  private readonly readers = new Set<Link>();
  /** Whether its last reader was a race that is over. */
  private hasLost = false;

  constructor(
    /** The calls that its value comes from. */
    readonly sources: readonly Result[],
    /** Whether it is the result of `catch`, which alone only silences a promise. */
    private readonly isPassive = false,
  ) {}

  /** Whether the code has asked for the value. */
  get isRead(): boolean {
    for (const reader of this.readers) if (!reader.isPassive || reader.isRead) return true;
    return this.hasLost;
  }

  /** Whether code would receive the value, or has yet to ask for it. */
  get isWanted(): boolean {
    const links = new Set<Link>([this]);
    for (const link of links) {
      if (!link.isPassive && !link.isRead) return true;
      for (const reader of link.readers) links.add(reader);
    }
    return false;
  }

  get hasCallbacks(): boolean {
    return this.readers.values().some((it) => !it.isPassive);
  }

  addReader(reader: Link): void {
    this.readers.add(reader);
    if (!reader.isPassive) for (const source of this.sources) source.onRead();
  }

  removeReader(race: Link): void {
    this.readers.delete(race);
    this.hasLost = true;
  }
}

/** While this is set, a `CallPromise` acts as an ordinary one and gains no reader. */
let isUnobserved = false;

export class CallPromise<T = unknown> extends Promise<T> {
  #link = new Link([]);

  static {
    Object.defineProperty(CallPromise, "name", { value: "Promise" });
    // With another constructor than `Promise`, `await` cannot bypass `then`.
    Object.defineProperty(CallPromise.prototype, "constructor", {
      get: () => (isUnobserved ? Promise : CallPromise),
    });
  }

  static create(link: Link): {
    promise: Promise<unknown>;
    resolve(value: unknown): void;
    reject(error: unknown): void;
  } {
    const resolvers = CallPromise.withResolvers<unknown>();
    (resolvers.promise as CallPromise).#link = link;
    return resolvers;
  }

  static linkOf(value: unknown): Link | undefined {
    return value instanceof CallPromise ? value.#link : undefined;
  }

  // biome-ignore lint/suspicious/noThenProperty: this is a promise
  override then<A = T, B = never>(
    onValue?: ((value: T) => A | PromiseLike<A>) | null,
    onError?: ((error: unknown) => B | PromiseLike<B>) | null,
  ): Promise<A | B> {
    const promise = super.then(onValue, onError);
    if (promise instanceof CallPromise) {
      promise.#link = new Link(this.#link.sources, !onValue);
      this.#link.addReader(promise.#link);
    }
    return promise;
  }
}

/** Runs the SDK's own use of promises, which does not count as reading them. */
export function unobserved<T>(run: () => T): T {
  isUnobserved = true;
  try {
    return run();
  } finally {
    isUnobserved = false;
  }
}
