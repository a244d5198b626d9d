// The options that the test kit knows, so that it never ignores one that could matter.

import { NotSimulated } from "./errors.js";

export interface Request {
  if?: string | undefined;
  expires?: string;
  on_expiry?: unknown;
}

export type When = string | { in?: string; at?: string; then?: string };
export type Limit = number | { ask?: number; limit?: number; then?: string };

export type Terms = Partial<Record<"tools" | "effects" | "approve" | "data", string | string[]>> & {
  for?: string;
  limits?: Record<string, Limit>;
};

export interface Rate {
  limit: number;
  per: string;
  key?: string;
  burst?: number;
  weight?: number | string;
}

/** The options of both steps and tasks, in the form in which they are sent. */
interface Options {
  queue?: string;
  retry?: {
    max_attempts?: number;
    backoff?: string;
    factor?: number;
    max_backoff?: string;
    max_elapsed?: string;
  };
  timeout?: { attempt?: string; heartbeat?: string; queue?: string; total?: string };
  approval?: Request | false;
  concurrency?: number | { max: number; key?: string };
  rate?: Rate;
}

export interface TaskPlan extends Options {
  function: string;
  labels?: Record<string, string>;
  lease?: Terms;
  artifacts?: string[];
  complete_when?: string;
  on_failure?: string;
  conversation?: { budget?: Record<string, Limit> };
  deadline?: Exclude<When, string>;
  start?: When;
  debounce?: string | { period: string };
}

export interface StepFields extends Options {
  id: string;
  uses: string;
  args?: unknown;
  with?: Request & { name?: string; for?: string; until?: string; plan?: TaskPlan };
  effect?: { class: string };
  undo?: Options & { uses: string };
  cost?: { estimate?: Record<string, number> };
  on_failure?: string;
  checkpoint?: string;
  join?: string;
  workspace?: boolean;
  /** These are fields of the call. */
  fingerprint?: string;
  kind?: string;
  next_action?: string;
  seen?: number;
  unread?: string[];
  interruptible?: boolean;
  covers?: { context?: unknown };
}

/** The fields that affect a run, by option. */
const SIMULATED: Record<string, string> = {
  retry: "max_attempts backoff factor max_backoff max_elapsed",
  timeout: "attempt heartbeat queue total",
  approval: "if expires on_expiry",
  effect: "class",
  cost: "estimate",
  concurrency: "max key",
  rate: "limit per key burst weight",
  lease: "for tools effects approve data limits",
  deadline: "in at then",
  start: "in at",
  debounce: "period max",
};

const IRRELEVANT: Record<string, string> = {
  // A scripted decision stands for all the approvers that it needs.
  approval: "by quorum owner remind unattended says scope evidence uncertain consequences",
  effect: "target says",
  lease: "standing",
  // A run has only one tenant.
  concurrency: "shared",
  rate: "shared",
  // A worker is always free, and no other task is submitted.
  start: "expires",
  debounce: "key",
};

export function checkFields(owner: string, options: StepFields | TaskPlan): void {
  for (const [option, fields] of Object.entries(options)) {
    if (!(option in SIMULATED) || typeof fields !== "object" || !fields) continue;
    const known = `${SIMULATED[option]} ${IRRELEVANT[option] ?? ""}`.split(" ");
    const unknown = Object.keys(fields).find((field) => !known.includes(field));
    if (unknown === undefined) continue;
    throw new NotSimulated(`\`${option}.${unknown}\` of ${owner}, which may be misspelled`);
  }
}
