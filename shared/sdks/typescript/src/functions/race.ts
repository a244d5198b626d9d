// Races between branches of a task, whose losers make no further calls.

import { Expired, Permanent } from "../errors.js";
import { CallPromise } from "./call-promise.js";
import { requireTask, runInTask } from "./context.js";
import { type Duration, durationOf, sleep } from "./operations.js";

/** A branch of a race. Its `signal` is aborted if it loses, and its calls need not be given it. */
export type Branch<T = unknown> = (signal: AbortSignal) => T;

/**
 * Runs functions concurrently, and settles like the first that does. The others are withdrawn.
 *
 * ```ts
 * const reply = await race(() => askCustomer(order), () => waitForSignal("cancelled"));
 * ```
 *
 * In a withdrawn branch, each call that is waiting, and each later one, throws `CallCancelled`. Its
 * approval requests and child tasks end, and its signals go to the next wait. A step that is already
 * running finishes, unless it is `interruptible`. Steps with `cleanup: true` still run, and the task
 * completes after them.
 */
export function race<const Branches extends readonly Branch[]>(
  ...branches: Branches | [Branches]
): Promise<Awaited<ReturnType<Branches[number]>>>;
export async function race(...given: (Branch | readonly Branch[])[]): Promise<unknown> {
  const scope = requireTask("race");
  const branches = given.flat();
  if (branches.length === 0 || branches.some((it) => typeof it !== "function")) {
    throw new Permanent(
      'race: expected functions, as in race(() => pay(order), () => sleep("1h"))',
    );
  }
  const controllers = branches.map(() => new AbortController());
  const { promise, resolve, reject } = Promise.withResolvers<unknown>();
  const over = Promise.withResolvers<void>();
  let isOver = false;
  for (const [index, branch] of branches.entries()) {
    const own = controllers[index] as AbortController;
    const withdrawal = AbortSignal.any([own.signal, scope.withdrawal ?? []].flat());
    const finish = (settle: (outcome: unknown) => void) => (outcome: unknown) => {
      if (isOver) return;
      isOver = true;
      settle(outcome);
      over.resolve();
      for (const other of controllers) if (other !== own) other.abort();
    };
    const running = runInTask({ ...scope, withdrawal }, async () => {
      const outcome = branch(withdrawal);
      // A call that was made before the race cannot be cancelled by it, but it can lose.
      return outcome instanceof CallPromise ? Promise.race([outcome, over.promise]) : outcome;
    });
    void running.then(finish(resolve), finish(reject));
  }
  return promise;
}

/**
 * Runs a function, and throws `Expired` if it takes longer than `duration`. The function is then
 * withdrawn, like the loser of a `race`.
 *
 * @example const receipt = await timeout("1h", () => refund(request));
 */
export async function timeout<T>(duration: Duration, body: Branch<T>): Promise<Awaited<T>> {
  requireTask("timeout");
  if (typeof body !== "function") {
    throw new Permanent('timeout: expected a function, as in timeout("1h", () => pay(order))');
  }
  const message = `it took longer than ${durationOf(duration)}`;
  const expire = async (): Promise<never> => {
    await sleep(duration);
    throw new Expired({ step: "timeout", status: "expired", message });
  };
  return race(body, expire);
}
