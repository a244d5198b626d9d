// URLs with which an outside system completes a wait.

import { Snapshot } from "../codec.js";
import { Permanent } from "../errors.js";
import { checkOptions } from "../options.js";
import { checkSchema, type Schema } from "../values/schema.js";
import { type CallSpec, outputOf } from "./call.js";
import { activeTask } from "./context.js";
import { WAIT_SUFFIX } from "./identity.js";
import { durable, reader, timeoutOf, type WaitOptions, waitFields } from "./operations.js";

export interface CallbackOptions<T> extends Omit<WaitOptions, "by"> {
  /** Validates the body. One that does not match throws `ValidationError`. */
  schema?: Schema<unknown, T>;
}

export interface Callback<T = unknown> {
  /** Anyone who has it can complete the wait with a POST. */
  readonly url: string;
  /** The URL without its origin, for a server that has no `--public-url`. */
  readonly path: string;
  /** Waits for the body of the first POST. The timeout starts with the first call. */
  result(): Promise<T>;
}

interface Recorded {
  url: string | null;
  path: string;
  signal: { name: string; key: string };
}

/**
 * Creates a URL that completes a wait. A POST that arrives before `result` is called also counts.
 *
 * @example
 * const done = await callback({ timeout: "2h" });
 * await startRender({ notify: done.url });
 * const video = await done.result();
 */
export function callback<T = unknown>(options: CallbackOptions<T> = {}): Promise<Callback<T>> {
  return durable("callback", () => {
    checkOptions(options, ["timeout", "schema", "sensitive", "signal"]);
    const { schema, sensitive, signal } = options;
    checkSchema("schema", schema);
    const fields = waitFields(options);
    const read: CallSpec["read"] = (entry) => {
      const recorded = outputOf(entry) as Recorded;
      const { name, key } = recorded.signal;
      const id = entry.step + WAIT_SUFFIX;
      return callbackOf(recorded, {
        id,
        name: id,
        target: `signal:${name}`,
        args: new Snapshot(entry.step, "callback"),
        duration: timeoutOf(options),
        step: { uses: "signal", with: { name, ...fields }, args: { key }, sensitive },
        read: reader(schema, "callback.body"),
        signal,
      });
    };
    const kind = "callback";
    return { name: kind, target: `value:${kind}`, kind: "value", fields: { kind }, step: {}, read };
  });
}

function callbackOf({ url, path }: Recorded, wait: CallSpec): Callback {
  const begin = () => durable("callback.result", () => wait);
  let waiting: Promise<unknown> | undefined;
  const result = () => {
    if (!activeTask()) return begin(); // It rejects, which must not become the task's result.
    waiting ??= begin();
    return waiting;
  };
  if (url) return { url, path, result };
  return {
    get url(): never {
      throw new Permanent(
        "the callback has no URL; start the API with --public-url and rewind the top-level " +
          "task, or append the callback's `path` to the API's address",
      );
    },
    path,
    result,
  };
}
