// Text for logs, progress and errors. Whatever a handler provides, this never throws.

import { inspect, types } from "node:util";

/** The API's limits. Longer text is shortened here, so that it cannot fail a request. */
const TYPE_BYTES_MAX = 256;
export const MESSAGE_BYTES_MAX = 2048;
const STACK_BYTES_MAX = 16 * 1024;
/** Bounds the causes and aggregated errors in one stack trace. */
const CAUSES_MAX = 8;

/** Converts a value to well-formed text of at most `bytesMax` UTF-8 bytes. */
export function diagnostic(value: unknown, bytesMax = Infinity): string {
  let text = "[unprintable value]";
  try {
    text = typeof value === "string" ? value : inspect(value, { breakLength: Infinity });
  } catch {
    // A custom inspector threw.
  }
  if (Buffer.byteLength(text) <= bytesMax) return text.toWellFormed();
  const { read } = new TextEncoder().encodeInto(text, new Uint8Array(bytesMax - 3));
  return `${text.slice(0, read).toWellFormed()}…`;
}

/** Describes a thrown value. Its other properties are left out, since they may hold credentials. */
export function describe(error: unknown) {
  const chain = new Set([error]);
  for (const link of chain) {
    for (const cause of causesOf(link)) if (chain.size <= CAUSES_MAX) chain.add(cause);
  }
  const [, cause] = chain;
  const share = Math.floor(STACK_BYTES_MAX / chain.size);
  const stacks = [...chain].map((link) => diagnostic(stackOf(link), share));
  return {
    message: messageOf(error),
    type: typeOf(error),
    stack: stacks.join("\nCaused by: "),
    ...(cause !== undefined && { cause: `${typeOf(cause)}: ${messageOf(cause)}` }),
  };
}

/** Reads a property whose getter may throw. */
function property(value: unknown, name: string): unknown {
  try {
    return (value as Record<string, unknown> | undefined)?.[name];
  } catch {
    return undefined;
  }
}

function causesOf(error: unknown): unknown[] {
  const errors = property(error, "name") === "AggregateError" && property(error, "errors");
  const causes = [property(error, "cause"), ...(Array.isArray(errors) ? errors : [])];
  return causes.filter((cause) => cause !== undefined && cause !== null);
}

function typeOf(error: unknown): string {
  // A subclass that sets no name inherits `Error`.
  const names = [property(error, "name"), property(property(error, "constructor"), "name")];
  const name = names.find((name) => typeof name === "string" && name !== "" && name !== "Error");
  return diagnostic(name ?? "Error", TYPE_BYTES_MAX);
}

function messageOf(error: unknown): string {
  const message = property(error, "message");
  const code = property(error, "code");
  if (types.isNativeError(error)) return diagnostic(message || code || "", MESSAGE_BYTES_MAX);
  if (typeof message !== "string") return diagnostic(error, MESSAGE_BYTES_MAX);
  const hasCode = code !== undefined && property(error, "stack") === undefined;
  return diagnostic(hasCode ? `${message} (code ${diagnostic(code)})` : message, MESSAGE_BYTES_MAX);
}

function stackOf(error: unknown): string {
  const stack = property(error, "stack");
  if (typeof stack !== "string") return `${typeOf(error)}: ${messageOf(error)}`;
  // A huge message must not push the frames out.
  const message = property(error, "message");
  const isHuge = typeof message === "string" && message.length > MESSAGE_BYTES_MAX;
  return isHuge ? stack.replace(message, () => messageOf(error)) : stack;
}
