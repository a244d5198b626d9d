// Keeps handlers from ending the process with stray errors or `process.exit`.

import { AsyncLocalStorage } from "node:async_hooks";
import { syncBuiltinESMExports } from "node:module";
import { runInTenant, type TaskOrigin } from "../tenancy.js";
import { Masker } from "./masker.js";

/** Receives the errors that escape from one handler call. */
export interface Scope {
  readonly origin: TaskOrigin;
  onStrayError(error: unknown, isRejection?: boolean): void;
}

/** Unwinds the stack of a handler that called `process.exit`. */
class ProcessExit extends Error {
  override name = "ProcessExit";
}

const scopes = new AsyncLocalStorage<Scope | undefined>();
/** For each guarded worker, whether it is running an attempt. */
const workers = new Set<() => boolean>();
let uninstall = () => {};
/** The scope whose error the application's own listeners are handling. They may choose to exit. */
let delegated: Scope | undefined;

/** Runs a function so that the timers, callbacks and promises it creates belong to the scope. */
export function runInScope<T>(scope: Scope, run: () => T): T {
  return runInTenant(scope.origin, () => (workers.size > 0 ? scopes.run(scope, run) : run()));
}

export function runOutsideScope<T>(run: () => T): T {
  return workers.size > 0 ? scopes.run(undefined, run) : run();
}

/** Guards the process until the returned function is called. */
export function guardProcess(isBusy: () => boolean): () => void {
  if (workers.size === 0) uninstall = install();
  workers.add(isBusy);
  return () => {
    workers.delete(isBusy);
    if (workers.size === 0) uninstall();
  };
}

function install(): () => void {
  const { exit } = process;
  const guardedExit: typeof exit = (...args) => {
    const scope = scopes.getStore();
    if (!scope || scope === delegated) return exit.apply(process, args);
    const error = new ProcessExit(`the handler called process.exit(${args[0] ?? ""})`);
    scope.onStrayError(error);
    throw error;
  };
  process.exit = guardedExit;
  syncBuiltinESMExports(); // for `import { exit } from "node:process"`
  process.prependListener("uncaughtException", onException);
  process.prependListener("unhandledRejection", onRejection);
  return () => {
    process.off("uncaughtException", onException).off("unhandledRejection", onRejection);
    if (process.exit === guardedExit) process.exit = exit;
    syncBuiltinESMExports();
    scopes.disable();
  };
}

function onException(error: unknown): void {
  if (contain(error, process.listenerCount("uncaughtException") > 1)) return;
  console.error(error); // Node's default, which any listener disables
  process.exit(1);
}

function onRejection(error: unknown): void {
  if (contain(error, process.listenerCount("unhandledRejection") > 1, true)) return;
  // Rejects again without this listener, so that Node applies its `--unhandled-rejections` mode.
  process.off("unhandledRejection", onRejection);
  void Promise.reject(error);
  setImmediate(
    () => workers.size > 0 && process.prependListener("unhandledRejection", onRejection),
  );
}

/** Returns false if the error is unrelated to handlers and nothing else handles it. */
function contain(error: unknown, hasOtherListeners: boolean, isRejection = false): boolean {
  const scope = scopes.getStore();
  scope?.onStrayError(error, isRejection);
  if (hasOtherListeners) {
    delegated = scope;
    process.nextTick(() => {
      delegated = undefined;
    });
  }
  if (scope || hasOtherListeners) return true;
  // A handler's callback has no scope when a shared connection or emitter calls it.
  if (![...workers].some((isBusy) => isBusy())) return false;
  const shown = Masker.process.exception(error);
  console.error(`standfast: uncaught error while handlers were running: ${shown}`);
  return true;
}
