// Backoff, and the classification of connection errors.

import { setTimeout as sleep } from "node:timers/promises";
import { ApiError, ConfigurationError, Unreachable } from "../errors.js";

/** How long clients retry by default while the server is unavailable. */
export const PATIENCE_MS = 120_000;
/** Node.js fires a timer with a longer delay immediately. */
export const TIMER_MS_MAX = 2 ** 31 - 1;

/** Returns the delay after `retries` earlier retries: exponential, with jitter. */
export function backoffMs(retries: number, error?: unknown): number {
  const delay = Math.min(100 * 2 ** retries, 10_000) * (0.75 + Math.random() / 4);
  return Math.max(delay, error instanceof ApiError ? (error.retryAfterMs ?? 0) : 0);
}

/** Sleeps, and returns early if the signal is aborted. */
export function pause(ms: number, signal: AbortSignal | undefined): Promise<void> {
  return sleep(ms, undefined, { signal }).catch(() => {});
}

/** Returns whether an idempotent request may succeed when it is retried. */
export function isTransient(error: unknown): boolean {
  if (error instanceof ApiError) return error.passes;
  return error instanceof Unreachable && !(error instanceof ConfigurationError);
}

/** Returns advice if a connection failed because of its TLS setup. */
export function tlsAdvice(error: { code?: unknown }): string | undefined {
  const code = String(error.code);
  if (/CERT|UNABLE_TO_VERIFY|INVALID_CA/.test(code)) {
    return "check the server's certificate, or set NODE_EXTRA_CA_CERTS to trust its issuer";
  }
  return /^(EPROTO|ERR_SSL_)/.test(code)
    ? "check that the server uses TLS on this port"
    : undefined;
}
