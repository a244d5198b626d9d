// The signed-in user.

import { client, type Schemas, unwrap } from "./api";
import { useUpdated } from "./live";

/** Reads the session, and again on a resync, because another tab can replace it. */
export function useSession(): Schemas["SessionView"] | undefined {
  const read = () => unwrap(client.GET("/v1/session"));
  return useUpdated("session", read, { affectedBy: () => false, gapMs: 15_000 }).value;
}

/** Returns the token of a sign-in link, and removes it from the address bar and the history. */
export function takeLinkToken(): string | undefined {
  const token = new URLSearchParams(location.hash.slice(1)).get("token");
  if (token === null) return undefined;
  history.replaceState(null, "", location.pathname + location.search);
  return token;
}
