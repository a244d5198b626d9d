// Finds the attempt of a plain handler, which has no step context, from the code that it calls.

import { AsyncLocalStorage } from "node:async_hooks";
import { shared } from "../copies.js";
import type { Handler } from "../handler.js";
import type { Attempt } from "./attempt.js";

const state = shared("handlerContext", () => ({
  attempts: new AsyncLocalStorage<Attempt>(),
  isFollowed: false,
}));

/** Off by default, because each context slows down every promise. */
export function followHandlers(): void {
  state.isFollowed = true;
}

export function withHandlerContext<In, Out>(run: Handler<In, Out>): Handler<In, Out> {
  return (input, attempt) =>
    state.isFollowed ? state.attempts.run(attempt, run, input, attempt) : run(input, attempt);
}

export function handlerAttempt(): Attempt | undefined {
  return state.attempts.getStore();
}
