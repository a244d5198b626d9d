// Downloads artifacts.

import { createHash } from "node:crypto";
import type { Http } from "./http.js";

/** How long the server may take to store or load the largest artifact. */
export const ARTIFACT_MS = 300_000;

/** Downloads an artifact and verifies its digest. */
export async function download(
  http: Http,
  { url, sha256 }: { url: string; sha256: string },
  patienceMs: number,
  signal?: AbortSignal,
): Promise<Uint8Array> {
  const call = { method: "GET" as const, path: url, returnsBytes: true, waitMs: ARTIFACT_MS };
  const bytes = await http.send<Uint8Array>(call, patienceMs, signal);
  const found = createHash("sha256").update(bytes).digest("hex");
  if (found === sha256) return bytes;
  throw new Error(`${url} has the SHA-256 ${found}, expected ${sha256}`);
}
