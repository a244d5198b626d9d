// The options of a conversation, and the task that runs each of its turns.

import { taskBody } from "../functions/bodies.js";
import {
  type AcceptanceOptions,
  type OutputOption,
  type Registry,
  splitContract,
  splitSchedule,
  TASK_OPTIONS,
  type TaskContext,
  type TaskDefinition,
  type TaskOptions,
} from "../functions/definitions.js";
import { type Duration, durationOf } from "../functions/operations.js";
import { checkOptions } from "../options.js";
import type { LeaseTerms } from "../plan.js";
import { checkSchema, type Schema, validate } from "../values/schema.js";
import { checkSensitive } from "../values/sensitive.js";
import { asTurn, newMessages, requireTurn } from "./running-turn.js";

const POLICIES = ["queue", "steer", "interrupt", "reject"] as const;
/** The mailbox decides when a turn starts. */
const START_OPTIONS = ["singleton", "debounce", "start"] as const;
const OWN_OPTIONS = [
  "state",
  "busy",
  "budget",
  "expires",
  "message",
  "output",
  "acceptance",
  "pinned",
];

/** The options of the task that runs a turn. */
export type TurnOptions = Omit<TaskOptions, (typeof START_OPTIONS)[number]> & {
  /** With `fail`, an error ends the turn. By default it blocks the turn, and so all later ones. */
  onFailure?: "fail";
};

export interface ConversationOptions<State, Output = never> extends TurnOptions {
  /** Creates the initial state, which turns change in place. The default is an empty array. */
  state?: () => State;
  /** What a message does during a turn. The default is `queue`. */
  busy?: (typeof POLICIES)[number];
  /** Limits all turns together, such as `{ usd: 5 }`. `lease` limits each one. */
  budget?: LeaseTerms["limits"];
  /** Closes the conversation after it has been idle for this long. */
  expires?: Duration;
  /** Lets a turn complete only with an accepted result. See `propose`. */
  acceptance?: AcceptanceOptions<Output>;
  /** Keeps each turn on the build that has started it. */
  pinned?: boolean;
}

/** Requires the option `state` unless an empty array will do. */
export type StateOption<State> = never[] extends State ? unknown : { state: unknown };

/** The third argument of a conversation's function. */
export interface TurnContext<Message = unknown> extends TaskContext {
  /** The conversation's key. */
  readonly key: string;
  /** The number of the turn's message. */
  readonly turn: number;
  /** The function `newMessages`, with the type of this conversation's messages. */
  readonly newMessages: () => Promise<Message[]>;
}

export type ConversationBody<State, Message, Output> = (
  state: State,
  message: Message,
  context: TurnContext<NoInfer<Message>>,
) => Output;

export interface ConversationSettings {
  readonly initial: () => unknown;
  readonly message: Schema | undefined;
  /** The plan fields that a task does not have. */
  readonly fields: {
    conversation: { busy: string; budget: LeaseTerms["limits"]; expires: string | undefined };
    on_failure: TurnOptions["onFailure"];
  };
}

export type ConversationDefinition = TaskDefinition & { conversation: ConversationSettings };

export type AnyConversationOptions = ConversationOptions<unknown> & {
  message?: Schema | undefined;
  output?: OutputOption;
};

export function checkTurnOptions(options: object, others: string[] = []): void {
  const known = TASK_OPTIONS.filter((name) => !START_OPTIONS.some((it) => it === name));
  checkOptions(options, [...others, "onFailure", ...known]);
}

export function defineConversation(
  name: string,
  body: ConversationBody<never, never, unknown>,
  all: AnyConversationOptions,
  registry: Registry,
): ConversationDefinition {
  if (typeof body !== "function") {
    throw new TypeError("expected app.conversation(name, async (state, message) => …, options)");
  }
  checkTurnOptions(all, OWN_OPTIONS);
  checkSensitive(all.sensitive, body, ["message"]);
  const { state = () => [], busy = "queue", budget, expires, message, onFailure, ...options } = all;
  if (typeof state !== "function") {
    throw new TypeError(
      "state: expected a function that creates the initial state, as in () => []",
    );
  }
  if (!POLICIES.includes(busy))
    throw new TypeError(`busy: expected one of: ${POLICIES.join(", ")}`);
  checkSchema("message", message);
  const input = message && inputSchema(name, message);
  const { contract, rest } = splitContract(name, { ...options, input });
  const terms = { busy, budget, expires: expires === undefined ? undefined : durationOf(expires) };
  const run = (parsed: { message: never }, context: TaskContext) => {
    const turn = requireTurn(name);
    turn.message = parsed.message;
    const more = { key: turn.key, turn: turn.number, newMessages };
    return body(turn.state as never, parsed.message, Object.assign(context, more));
  };
  return {
    name,
    ...splitSchedule(rest, registry),
    contract: { ...contract, body },
    body: asTurn(name, state, taskBody(contract, run, rest.acceptance)),
    registry,
    conversation: {
      initial: state,
      message,
      fields: { conversation: terms, on_failure: onFailure },
    },
  };
}

/** Returns the schema of a turn's input. It throws its issues. */
function inputSchema(name: string, schema: Schema): Schema {
  const valid = (message: unknown) => ({ value: { message } });
  const parse = (input: unknown) => {
    const parsed = validate(schema, (input as { message: unknown }).message, `${name}.message`);
    return parsed instanceof Promise ? parsed.then(valid) : valid(parsed);
  };
  return { "~standard": { version: 1, vendor: "standfast", validate: parse } };
}
