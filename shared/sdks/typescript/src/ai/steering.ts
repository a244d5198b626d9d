// Passes the messages that arrive during a turn to its model, and adds them to the saved history.
//
// The AI SDK builds each prompt from its own list of messages, and returns only the model's. So a
// message is inserted into every later prompt, and into the state's history when that is saved.

import {
  convertToModelMessages,
  generateText,
  type UIMessage,
  type UserModelMessage,
  wrapLanguageModel,
} from "ai";
import { newMessages, type RunningTurn } from "../conversations/running-turn.js";
import { shared } from "../copies.js";
import { Permanent } from "../errors.js";
import type { Execution } from "../functions/execution.js";
import { historiesOf, isMessage, type Message, partsOf, questionsOf, textOf } from "./messages.js";
import type { Model, Request } from "./provider-types.js";

const OPT_OUT = "or set { model: { steer: false } } and call newMessages() yourself";

/** Converts a message of a conversation to one for the model. */
export type ToUserMessage = (message: never) => string | UserModelMessage | UIMessage;

/** A position that a prompt and the history have in common, even if either is shortened. */
interface Position {
  /** The text of the preceding user message. */
  question: string;
  /** The number of tool messages since then. */
  rounds: number;
}

interface Taken extends Position {
  message: UserModelMessage | UIMessage;
  converted?: Promise<Request["prompt"]>;
}

const steerings = shared("steerings", () => new WeakMap<RunningTurn, Steering>());

export class Steering {
  private readonly taken: Taken[] = [];
  /** The JSON Pointer of the history that a prompt has continued. */
  private pointer: string | undefined;

  private constructor(
    private readonly execution: Execution,
    private readonly turn: RunningTurn,
  ) {
    turn.beforeSave.push((isStopped) => this.addToHistory(isStopped));
    steerings.set(turn, this);
  }

  /** Returns `undefined` outside the turns of a conversation with `busy: "steer"`. */
  static of(execution: Execution): Steering | undefined {
    const turn = execution.conversation;
    return turn?.steers ? (steerings.get(turn) ?? new Steering(execution, turn)) : undefined;
  }

  /** Takes the waiting messages, and returns the request with all that the turn has taken. */
  async apply(
    request: Request,
    model: Model,
    convert: ToUserMessage | undefined,
  ): Promise<Request> {
    // Converting the turn's own message reveals an unsuitable type before any message steers.
    const own = textOf(userMessage(this.turn.message, convert));
    const position = this.endOf(request.prompt, own);
    if (position) {
      for (const message of await newMessages()) {
        this.taken.push({ ...position, message: userMessage(message, convert) });
      }
    }
    const insertions = [];
    for (const taken of this.taken) {
      const index = indexOf(taken, request.prompt);
      taken.converted ??= this.execution.hold(() => forProvider(taken.message, model));
      if (index !== undefined) insertions.push({ index, items: await taken.converted });
    }
    return { ...request, prompt: insert([...request.prompt], insertions) };
  }

  /**
   * Returns the end of a prompt that continues the conversation. Another call, such as for a title
   * or a summary, would consume a message without answering it.
   */
  private endOf(prompt: Message[], own: string): Position | undefined {
    const questions = questionsOf(prompt);
    const question = questions.at(-1);
    if (question === undefined || prompt.at(-1)?.role === "assistant") return undefined;
    const hasReply = prompt.some(({ role }) => role === "assistant");
    const histories = historiesOf(this.turn.state);
    const continued = histories.find(({ items }) => {
      const recent = questionsOf(items).slice(-2);
      if (question !== own && question !== recent.at(-1)) return false;
      if (items.at(-1)?.role === "assistant" && !hasReply) return false;
      return recent.every((it) => questions.includes(it));
    });
    // In the first turn, the code may fill the history only after the reply.
    if (histories.length > 0 ? !continued : question !== own) return undefined;
    this.pointer = continued?.pointer;
    const since = prompt.slice(prompt.findLastIndex(({ role }) => role === "user"));
    return { question, rounds: since.filter(({ role }) => role === "tool").length };
  }

  private addToHistory(isStopped: boolean): void {
    const histories = historiesOf(this.turn.state);
    const history = (histories.find((it) => it.pointer === this.pointer) ?? histories[0])?.items;
    if (!history) {
      // The code has either cleared its history, or was stopped before it could fill it.
      if (this.pointer !== undefined || isStopped) return;
      throw new Permanent(
        'with busy: "steer", the state needs a history to which new messages can be added; keep ' +
          `the model's messages in an array in the state, ${OPT_OUT}`,
      );
    }
    const isAnswered = !isStopped && history.at(-1)?.role === "assistant";
    const insertions = this.taken.map((taken, count) => ({
      index: indexOf(taken, history) ?? history.length - Number(isAnswered),
      items: [inFormatOf(history, taken.message, `steer-${this.turn.number}-${count + 1}`)],
    }));
    insert(history, insertions);
  }
}

function userMessage(given: unknown, convert: ToUserMessage | undefined): Taken["message"] {
  const message = convert ? convert(given as never) : given;
  if (typeof message === "string") return { role: "user", content: message };
  if (isMessage(message) && message.role === "user") return message as Taken["message"];
  throw new Permanent(
    'with busy: "steer", a message must be a string or a user message of the AI SDK; convert it ' +
      `with { model: { steer: (message) => message.text } }, ${OPT_OUT}`,
  );
}

/** The AI SDK does not export its conversion, so a request is prepared and then abandoned. */
async function forProvider(message: Taken["message"], model: Model): Promise<Request["prompt"]> {
  if ("content" in message && typeof message.content === "string") {
    const { role, content: text, providerOptions } = message;
    return [
      { role, content: [{ type: "text", text }], ...(providerOptions && { providerOptions }) },
    ];
  }
  const messages = "parts" in message ? await convertToModelMessages([message]) : [message];
  return new Promise((resolve, reject) => {
    const wrapGenerate = ({ params }: { params: Request }) => {
      resolve(params.prompt);
      throw new Error("the request was only prepared");
    };
    generateText({
      model: wrapLanguageModel({ model, middleware: { specificationVersion: "v3", wrapGenerate } }),
      messages,
      experimental_telemetry: { isEnabled: false },
    }).catch(reject);
  });
}

/** A history has either model messages or UI messages. */
function inFormatOf(history: Message[], message: Message, id: string): Message {
  const isUi = history[0]?.parts !== undefined;
  if (isUi === (message.parts !== undefined)) return message;
  const parts = partsOf(message);
  if (parts.every(({ type }) => type === "text")) {
    return { role: "user", ...(isUi ? { id, parts } : { content: parts }) };
  }
  throw new Permanent(
    `a message with a file must have the format of the history; convert it to a ${isUi ? "UIMessage" : "ModelMessage"} ` +
      "with { model: { steer: (message) => … } }",
  );
}

function indexOf({ question, rounds }: Position, messages: Message[]): number | undefined {
  let index = messages.findLastIndex((it) => it.role === "user" && textOf(it) === question) + 1;
  if (index === 0) return undefined;
  for (let at = index, left = rounds; at < messages.length && left > 0; at++) {
    if (messages[at]?.role === "user") break;
    if (messages[at]?.role !== "tool") continue;
    index = at + 1;
    left--;
  }
  return index;
}

/** Each index refers to the array before any insertion. */
function insert<T>(array: T[], insertions: { index: number; items: T[] }[]): T[] {
  const backwards = insertions.toSorted((one, other) => one.index - other.index).reverse();
  for (const { index, items } of backwards) array.splice(index, 0, ...items);
  return array;
}
