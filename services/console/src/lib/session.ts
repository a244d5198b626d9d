// The signed-in user.

import { client, type Schemas, unwrap } from "./api";
import { useLive } from "./live";

const RETRY_MS = 3000;

/** Reads the session once. It cannot change without a new sign-in. */
export function useSession(): Schemas["SessionView"] | undefined {
  const read = () => unwrap(client.GET("/v1/session"));
  return useLive("session", read, RETRY_MS, () => undefined).value;
}
