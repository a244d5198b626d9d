// Creates scoped tokens and approval links.

import { type Duration, durationOf } from "../functions/operations.js";
import { checkOptions } from "../options.js";
import { delegationOf, headersOf, nest, type UserOptions } from "../tenancy.js";
import type { Schemas } from "../types.js";
import type { Connection } from "./connection.js";

export type Capability = "read" | "stream" | "send" | "stop" | "answer" | "modify";

export interface TokenOptions extends UserOptions {
  /** The default is `read` and `stream`. */
  can?: readonly Capability[];
  /** The default is 15 minutes, and the limit is a day. */
  expires?: Duration;
}

export interface TaskTokenOptions extends TokenOptions {
  /** With `send`: the names of the signals that the token may send. */
  signals?: readonly string[];
}

export interface ApprovalLinkOptions extends UserOptions {
  /** The call that asks, such as `refund-1`. The default is the task's only open request. */
  step?: string | undefined;
  /** `modify` also lets the approver change the input. */
  can?: readonly ("answer" | "modify")[];
  /** The default is 7 days, and the limit is 30. */
  expires?: Duration;
}

export function createToken(
  { http, patienceMs, delegation }: Connection,
  scope: object,
  options: TokenOptions,
): Promise<Schemas["ScopedToken"]> {
  checkOptions(options, ["can", "user", "groups", "expires"]);
  const { can, expires } = options;
  const body = { ...scope, can, expires: expires === undefined ? undefined : durationOf(expires) };
  return http
    .withHeaders(headersOf(nest(delegation, delegationOf(options))))
    .send({ method: "POST", path: ["scoped-tokens"], body }, patienceMs);
}
