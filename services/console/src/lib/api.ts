// Calls of the api, typed by its own description.

import createClient from "openapi-fetch";
import { parseExact, stringifyExact } from "../../../../shared/sdks/typescript/src/exact-json";
import type { components, paths } from "../../../../shared/sdks/typescript/src/schema";

export type Schemas = components["schemas"];

export const client = createClient<paths>({
  bodySerializer: (body) => stringifyExact(body),
  fetch: fetchExact,
});

/** Returns a response whose `json` keeps 64-bit integers exact. */
async function fetchExact(request: Request): Promise<Response> {
  const response = await fetch(request);
  if (!response.ok || response.status === 204) return response;
  const body = await response.arrayBuffer();
  const exact = new Response(body, response);
  // Without this header, which a compressing proxy removes, the client bypasses `json`.
  exact.headers.set("Content-Length", String(body.byteLength));
  exact.json = async () => parseExact(await exact.text());
  return exact;
}

/** What the api refuses, with the place of each fault. */
export class Refusal extends Error {
  constructor(readonly problem: Schemas["Problem"]) {
    super(problem.detail);
  }
}

const SIGNED_OUT = "standfast:signed-out";

/** Calls back when a request finds that nobody is signed in; gives how to end that. */
export function onSignedOut(hear: () => void): () => void {
  window.addEventListener(SIGNED_OUT, hear);
  return () => window.removeEventListener(SIGNED_OUT, hear);
}

interface Result<T> {
  data?: T;
  error?: unknown;
  response: Response;
}

/** Gives what a call answers, or throws why there is no answer. */
export async function answerOf<T>(call: Promise<Result<T>>): Promise<T> {
  const { data, error, response } = await call.catch(() => {
    throw new Error("The api does not answer. This page goes on when it does.");
  });
  if (response.ok) return data as T;
  if (response.status === 401) window.dispatchEvent(new Event(SIGNED_OUT));
  if (isProblem(error)) throw new Refusal(error);
  throw new Error(`The api answered ${response.status} ${response.statusText}`);
}

function isProblem(error: unknown): error is Schemas["Problem"] {
  return typeof error === "object" && error !== null && "detail" in error;
}

/** How many pages are read at once: a filter that fits little must not hold a view up for long. */
const PAGES_MAX = 20;

export interface Entries<T> {
  entries: T[];
  /** True if there are more, or may be. */
  more: boolean;
}

/**
 * Reads pages until there is enough to show, or until `times` as many were read as are at once. A page
 * may be empty and still not be the last.
 */
export async function entriesOf<T>(
  enough: number,
  read: (cursor: { cursor?: string }) => Promise<{ entries: T[]; next: string | null | undefined }>,
  times = 1,
): Promise<Entries<T>> {
  const entries: T[] = [];
  let cursor: { cursor?: string } = {};
  for (let page = 0; page < PAGES_MAX * times && entries.length < enough; page++) {
    const found = await read(cursor);
    entries.push(...found.entries);
    if (!found.next) return { entries, more: false };
    cursor = { cursor: found.next };
  }
  return { entries, more: true };
}
