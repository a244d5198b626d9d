// One-line summaries of task inputs, which identify tasks that have no goal.

import { withBase } from "./base";
import { fetchMasked } from "./reveal";
import { fieldsOf, withoutMarker } from "./task/messages";
import { bytes, parseJson } from "./text";

const SUMMARY_CHARS_MAX = 120;
/** Leaves room for the other arguments. */
const ARGUMENT_CHARS_MAX = 48;
/** More fields or levels would not fit on the line. */
const FIELDS_MAX = 8;
const DEPTH_MAX = 3;
/** A download is cancelled at this size. */
const INPUT_BYTES_MAX = 256 * 1024;
/** Browsers allow six connections per host, and a task's page already holds three. */
const REQUESTS_MAX = 2;
const TIMEOUT_MS = 10_000;
/** Many screens of rows. */
const CACHED_MAX = 2000;
/** An input can be corrected, so a row that appears again after this time reads it again. */
const CACHED_MS = 60_000;

/** Returns a line such as `order: 17, customer: Ana`, or "" for an empty input. */
export function summarize(input: unknown): string {
  const value = withoutMarker(input) ?? "";
  const text = typeof value === "object" ? membersOf(value, 1) : String(value);
  return clip(text, SUMMARY_CHARS_MAX);
}

function membersOf(value: object, depth: number): string {
  const names = Object.keys(value);
  const charsMax = names.length > 1 ? ARGUMENT_CHARS_MAX : SUMMARY_CHARS_MAX;
  const shown = names.slice(0, FIELDS_MAX).map((name) => {
    const text = clip(inline(withoutMarker(fieldsOf(value)[name]), depth), charsMax);
    return Array.isArray(value) ? text : `${name}: ${text}`;
  });
  return shown.join(", ") + (names.length > FIELDS_MAX ? ", …" : "");
}

function inline(value: unknown, depth: number): string {
  if (typeof value !== "object" || value === null) return String(value) || '""';
  const members = depth < DEPTH_MAX ? membersOf(value, depth + 1) : "…";
  return Array.isArray(value) ? `[${members}]` : `{${members}}`;
}

function clip(text: string, charsMax: number): string {
  const line = text.slice(0, charsMax).replace(/[\s\p{Cc}\p{Cs}\p{Bidi_Control}]+/gu, " ");
  return line.trim() + (text.length > charsMax ? "…" : "");
}

/** Always masked, so that the cache cannot keep a value that was revealed. */
async function readSummary(id: string): Promise<string> {
  const signal = AbortSignal.timeout(TIMEOUT_MS);
  const { ok, status, body } = await fetchMasked(withBase(`/v1/tasks/${id}/input`), { signal });
  if (status === 403 || status === 404) return "";
  if (!ok || !body) throw new Error(`The API responded with ${status}`);
  const reader = body.getReader();
  const chunks = [];
  for (let size = 0; size <= INPUT_BYTES_MAX;) {
    const { done, value } = await reader.read();
    if (done) return summarize(parseJson(await new Blob(chunks).text()));
    chunks.push(value);
    size += value.length;
  }
  await reader.cancel();
  return `input over ${bytes(INPUT_BYTES_MAX)}`;
}

const cache = new Map<string, { summary: Promise<string>; expiresAt: number }>();
const queue = new Set<{ id: string; show: (summary: string) => void }>();
let requests = 0;

/** Passes a task's summary to `show`. Returns a function that cancels a read that is queued. */
export function requestSummary(id: string, show: (summary: string) => void): () => void {
  const request = { id, show };
  queue.add(request);
  serveQueue();
  return () => queue.delete(request);
}

export function forgetSummary(id: string): void {
  cache.delete(id);
}

export function forgetSummaries(): void {
  cache.clear();
}

function serveQueue(): void {
  for (const request of queue) {
    const cached = cache.get(request.id);
    const isFresh = cached && cached.expiresAt > Date.now();
    if (!isFresh && requests >= REQUESTS_MAX) continue;
    queue.delete(request);
    // The row is usable without a summary, and the page's own reads report an outage.
    (isFresh ? cached.summary : load(request.id)).then(request.show, () => {});
  }
}

function load(id: string): Promise<string> {
  requests++;
  const summary = readSummary(id);
  cache.set(id, { summary, expiresAt: Date.now() + CACHED_MS });
  const [oldest] = cache.keys();
  if (oldest && cache.size > CACHED_MAX) cache.delete(oldest);
  void summary
    .catch(() => cache.delete(id))
    .then(() => {
      requests--;
      serveQueue();
    });
  return summary;
}
