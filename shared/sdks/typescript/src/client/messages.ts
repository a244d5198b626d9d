// The keys, IDs and options of signals and messages, over HTTP and AMQP.

import { randomUUID } from "node:crypto";
import { inspect } from "node:util";
import { decode, encode } from "../codec.js";
import { shared } from "../copies.js";
import { activeAttempt } from "../functions/context.js";
import { digest } from "../functions/identity.js";
import { type Duration, durationOf } from "../functions/operations.js";
import { checkOptions } from "../options.js";
import type { FunctionPlan, Plan } from "../plan.js";
import type { Delegation } from "../tenancy.js";
import { packResult } from "../values/pack.js";
import { withoutTypes } from "../values/unpack.js";
import type { Attempt } from "../worker/attempt.js";

const ID_DIGITS = 32;

/** A business key or a message ID. An integer stands for its decimal string. */
export type Key = string | number | bigint;

export interface KeptSignalOptions {
  /** The deduplication ID. In a step, the default is the same in every attempt. */
  id?: Key | undefined;
  /** How long the signal waits for its receiver. If it can start one, the default is seven days. */
  keep?: Duration | undefined;
  /** The principal whose tasks it is for. The default is the sender. */
  to?: string | undefined;
}

export interface SendSignalOptions extends KeptSignalOptions {
  /** The receiver's ID. It cannot be combined with `keep`, `start` or `to`. */
  task?: string;
  /** Matches the `key` of a wait, or that of its task. */
  key?: Key;
  payload?: unknown;
  /** What to start if no open task has the key: a function's name, or a plan. */
  start?: string | Plan | FunctionPlan;
}

/** By attempt, how often it has sent each message. */
const counts = shared("messageCounts", () => new WeakMap<Attempt, Map<string, number>>());

export function keyOf(name: string, key: Key): string {
  const isValid = typeof key === "string" || typeof key === "bigint" || Number.isSafeInteger(key);
  if (isValid) return String(key);
  throw new TypeError(
    `${name}: expected a string or an integer, found ${inspect(key, { depth: 0 })}`,
  );
}

/** In a step, the default ID is the same in every attempt, so that a retry sends nothing twice. */
export function messageId(
  given: Key | undefined,
  content: unknown[],
  { tenant }: Delegation,
): string {
  if (given !== undefined && given !== null) return keyOf("id", given);
  const attempt = activeAttempt();
  if (!attempt) return `ts-${randomUUID()}`;
  const sent = counts.get(attempt) ?? new Map<string, number>();
  const addressed = tenant ? [...content, tenant] : content;
  const hash = digest(encode([attempt.task, attempt.step, addressed], "message"), ID_DIGITS);
  const count = (sent.get(hash) ?? 0) + 1;
  counts.set(attempt, sent.set(hash, count));
  return `step-${hash}-${count}`;
}

/** Returns a signal as it is sent. */
export function signalFields(
  name: string,
  options: SendSignalOptions,
  sender: Delegation,
): { id: string } {
  checkOptions(options, ["id", "keep", "to", "task", "key", "payload", "start"]);
  const { id, key, start, to } = options;
  const payload =
    options.payload === undefined ? undefined : packResult(options.payload, "payload");
  const keep = options.keep === undefined ? undefined : durationOf(options.keep);
  const fields = { ...options, name, keep, payload };
  if (keep === undefined && !start)
    return { ...fields, id: keyOf("id", id ?? `ts-${randomUUID()}`) };
  // A retry has the same ID, even if an SDK that sent no types made the first attempt.
  const content = payload && withoutTypes(decode(payload.json));
  return { ...fields, id: messageId(id, [name, key, to, content], sender) };
}
