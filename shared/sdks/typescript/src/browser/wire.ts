// The responses and events of the routes under `/v1/scope`.

/** The state of the task, or of a conversation's latest turn. */
export interface ScopeStatus {
  task?: string;
  /** A task state, such as `running` or `blocked`. Absent before the first message. */
  state?: string;
  /** The reasons of its holds, such as `approval` or `limit`. */
  waiting_for: string[];
  turn?: number;
  /** The number of messages that wait for a turn. */
  queued: number;
}

export type ScopeAnswer = "approve" | "reject" | "modify" | "respond";

/** An approval or input request that waits for the token's user. */
export interface OpenRequest {
  /** Changes with the request's content, so an answer applies only to what the user saw. */
  id: string;
  reason: "approval" | "input";
  asked: { handler: string; input: unknown; effect?: unknown; card: unknown };
  answers: ScopeAnswer[];
  quorum: number;
  approvals: number;
  /** Whether an earlier run has already performed the step's side effect. */
  is_repeated: boolean;
  /** Whether an abandoned call may have sent this request, or one that it replaces. */
  has_related_effect?: boolean;
  expires_at?: string;
}

export interface ScopeSnapshot<Values = Record<string, unknown>> {
  status: ScopeStatus;
  values: Partial<Values>;
  requests: OpenRequest[];
  /** The principal that the history names for the token's changes. */
  user: string;
}

export interface ScopeMessage {
  id: string;
  payload: unknown;
  status: "delivered" | "steered" | "discarded";
  user?: string;
  sent_at: string;
}

export type TurnEvent = { id: string; turn: number } & (
  | { type: "message"; message: ScopeMessage }
  | { type: "chunk"; step: string; attempt: number; data: unknown }
  | { type: "retry"; step: string; attempt: number }
  | { type: "end"; state: string; result?: unknown }
  | { type: "gap" | "rewind" | "closed" }
);

export type ScopeEvent =
  | TurnEvent
  | ({ type: "snapshot" | "status" | "values" | "requests" } & Partial<Omit<ScopeSnapshot, "user">>)
  | { type: "synced" | "expired" };
