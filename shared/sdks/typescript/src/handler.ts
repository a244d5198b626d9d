// Handler definitions, which carry input and output types from a worker to its callers.

import type { Decoded } from "./codec.js";
import type { Result } from "./functions/definitions.js";
import type { Attempt } from "./worker/attempt.js";

/** Runs a step: receives its input and returns its output. */
export type Handler<Input = never, Output = unknown> = (input: Input, attempt: Attempt) => Output;

/** A handler and its name. */
export interface HandlerDefinition<Input = never, Output = unknown, Name extends string = string> {
  readonly name: Name;
  readonly run: Handler<Input, Output>;
}

/** The input type of a handler definition, or `unknown` for any other type. */
export type InputOf<T> = [T] extends [HandlerDefinition<infer Input>] ? Input : unknown;

/** The result type of a step or handler definition. Any other type is itself the result type. */
export type ResultOf<T> =
  T extends HandlerDefinition<never, infer Output>
    ? T extends { options: object }
      ? Result<Output>
      : Decoded<Awaited<Output>>
    : T;

/** Identifies the handler to call: its definition or its name. */
export type HandlerReference<T> =
  (T & HandlerDefinition) | (T extends HandlerDefinition ? T["name"] : string);

/**
 * Defines a handler for `Worker.handler` and `Client.start`. Does not connect to a server.
 *
 * A handler is the lower-level form of a step, for plans and single jobs. The definition carries
 * its types to its callers.
 *
 * ```ts
 * const shout = defineHandler("shout", ({ text }: { text: string }) => text.toUpperCase());
 * worker.handler(shout);
 * await client.start(shout, { text: "hi" }).result();
 * ```
 */
export function defineHandler<Name extends string, Input, Output>(
  name: Name,
  run: Handler<Input, Output>,
): HandlerDefinition<Input, Output, Name> {
  return { name, run };
}
