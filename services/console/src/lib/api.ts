// The API client, typed from the OpenAPI schema.

import createClient from "openapi-fetch";
import { parseExact, stringifyExact } from "../../../../shared/sdks/typescript/src/exact-json";
import type { components, paths } from "../../../../shared/sdks/typescript/src/schema";
import { BASE } from "./base";
import { fetchFromApi } from "./reveal";

export type Schemas = components["schemas"];

export const client = createClient<paths>({
  baseUrl: BASE,
  bodySerializer: (body) => stringifyExact(body),
  fetch: fetchExact,
});

/** Returns a response whose `json` keeps 64-bit integers exact. */
async function fetchExact(request: Request): Promise<Response> {
  const response = await fetchFromApi(request);
  if (!response.ok || response.status === 204) return response;
  const body = await response.arrayBuffer();
  const exact = new Response(body, response);
  // Without this header, which a compressing proxy removes, the client bypasses `json`.
  exact.headers.set("Content-Length", String(body.byteLength));
  exact.json = async () => parseExact(await exact.text());
  return exact;
}

/** An error response from the API. */
export class ApiError extends Error {
  constructor(readonly problem: Schemas["Problem"]) {
    super(problem.detail);
  }
}

const SIGNED_OUT = "standfast:signed-out";
let signIns = 0;

/** Starts a session. A 401 for a request that was sent before it does not end it. */
export async function signIn(token: string): Promise<void> {
  await unwrap(client.POST("/v1/session", { headers: { Authorization: `Bearer ${token}` } }));
  signIns++;
}

/** Subscribes to 401 responses. Returns a function that unsubscribes. */
export function onSignedOut(hear: () => void): () => void {
  window.addEventListener(SIGNED_OUT, hear);
  return () => window.removeEventListener(SIGNED_OUT, hear);
}

interface Result<T> {
  data?: T;
  error?: unknown;
  response: Response;
}

/** Returns the response body, or throws if the request failed. */
export async function unwrap<T>(call: Promise<Result<T>>): Promise<T> {
  const session = signIns;
  const { data, error, response } = await call.catch(() => {
    throw new Error("Cannot reach the API. Check your connection and that the server is running.");
  });
  if (response.ok) return data as T;
  if (response.status === 401 && session === signIns) window.dispatchEvent(new Event(SIGNED_OUT));
  if (isProblem(error)) throw new ApiError(error);
  throw new Error(`The API responded with ${response.status} ${response.statusText}`);
}

function isProblem(error: unknown): error is Schemas["Problem"] {
  return typeof error === "object" && error !== null && "detail" in error;
}

/** Bounds the pages read at once, so that a selective filter does not stall the view. */
const PAGES_MAX = 20;

export interface Entries<T> {
  entries: T[];
  /** True if there are more, or may be. */
  more: boolean;
}

/** Reads until there are `enough` entries or `times * PAGES_MAX` pages. Pages may be empty. */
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

/** Returns an idempotency key. `randomUUID` would need HTTPS. */
export function randomKey(): string {
  const bytes = crypto.getRandomValues(new Uint8Array(16));
  return Array.from(bytes, (byte) => byte.toString(16).padStart(2, "0")).join("");
}
