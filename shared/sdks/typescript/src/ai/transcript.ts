// Adds the tool calls of a stopped or failed turn to its history, so the next does not repeat them.
//
// The AI SDK returns a run's messages only if it succeeds.

import type { RunningTurn } from "../conversations/running-turn.js";
import { shared } from "../copies.js";
import { Permanent } from "../errors.js";
import type { Execution } from "../functions/execution.js";
import { historiesOf, type Message, partsOf, questionsOf } from "./messages.js";
import type { Reply } from "./model-call.js";
import type { CallContext, Request } from "./provider-types.js";
import { jsonOf } from "./results.js";

const NO_RESULT = "The turn was stopped before this call returned a result.";
const WITHHELD = "This call has ended, but its result was not kept.";

interface Part {
  type: string;
  text?: string;
  toolCallId?: string;
  toolName?: string;
  providerOptions?: unknown;
}

interface Output {
  type: string;
  value?: unknown;
}

interface Started {
  input: unknown;
  /** What the tool has returned, and the same as the model sees it. */
  result?: unknown;
  output?: Output;
}

/** A reply of the model, and the calls in it that have started. */
interface Round {
  parts: Part[];
  calls: Map<string | undefined, Started>;
  /** Whether the model has accepted the results. */
  isAnswered: boolean;
  /** The history that the run continues, and its last message when a call started. */
  history?: Message[] | undefined;
  last?: Message | undefined;
  /** The user's messages that the run has, but the history lacks. */
  questions?: Message[];
}

const transcripts = shared("transcripts", () => new WeakMap<RunningTurn, Transcript>());

export class Transcript {
  private readonly rounds: Round[] = [];

  private constructor(
    private readonly execution: Execution,
    private readonly turn: RunningTurn,
  ) {
    // Steering messages are placed relative to these.
    turn.beforeSave.unshift((isStopped) => isStopped && this.addToHistory());
  }

  /** Returns `undefined` unless a turn is being replayed up to its stop or failure. */
  static of(execution: Execution): Transcript | undefined {
    const turn = execution.conversation;
    if (!turn || !execution.isBeforeCleanup) return undefined;
    return transcripts.getOrInsertComputed(turn, () => new Transcript(execution, turn));
  }

  /** Takes the last results as the model sees them. Returns a function that notes the reply. */
  noteRequest({ prompt }: Request): (reply: Reply) => void {
    const last = prompt.at(-1);
    let round: Round | undefined;
    for (const part of last?.role === "tool" ? last.content : []) {
      if (part.type !== "tool-result") continue;
      round = this.roundOf(part.toolCallId);
      const call = round?.calls.get(part.toolCallId);
      if (call) call.output = part.output;
    }
    return (reply) => {
      if (round) round.isAnswered = true;
      this.rounds.push({ parts: contentOf(reply), calls: new Map(), isAnswered: false });
    };
  }

  noteCall(input: unknown, { toolCallId, messages = [] }: CallContext): void {
    const round = this.roundOf(toolCallId);
    if (!round) return;
    round.calls.set(toolCallId, { input: jsonOf(input) });
    round.history = historiesOf(this.turn.state).find((it) => continues(messages, it.items))?.items;
    round.last = round.history?.at(-1);
    const end = (messages as unknown[]).lastIndexOf(round.last);
    round.questions = end < 0 ? [] : messages.slice(end + 1).filter((it) => it.role === "user");
  }

  /** If the tool has `toModelOutput`, only the next request shows what the model may see. */
  noteResult(id: string, result: unknown, isConverted: boolean): void {
    const call = this.roundOf(id)?.calls.get(id);
    if (!call) return;
    call.result = jsonOf(result);
    call.output = isConverted
      ? { type: "text", value: WITHHELD }
      : { type: "json", value: call.result };
  }

  noteError(id: string, error: unknown): void {
    const call = this.roundOf(id)?.calls.get(id);
    if (call) call.output = { type: "error-text", value: String(error) };
  }

  private roundOf(id: string): Round | undefined {
    return this.rounds.findLast(({ parts }) => parts.some((it) => it.toolCallId === id));
  }

  private addToHistory(): void {
    const histories = historiesOf(this.turn.state).map(({ items }) => items);
    const saved = new Set(histories.flatMap(recentCallIds));
    const started = this.rounds.filter(({ calls }) => calls.size > 0);
    // The others belong to sub-agents and side calls.
    const own = started.some((it) => it.history) ? started.filter((it) => it.history) : started;
    const missing = own.filter(({ calls }) => ![...calls.keys()].some((id) => saved.has(id)));
    const isUnchanged = ({ history = [], last }: Round) =>
      histories.includes(history) && history.at(-1) === last;
    if (!missing.every(isUnchanged)) {
      // The state is still saved, and then the cleanup step fails.
      this.execution.cleanup?.onStrayError(
        new Permanent(
          "the history lacks the tool calls of this turn, so the next one may repeat them; add the " +
            "user's message to an array in the state and pass that as `messages`, or save the " +
            "calls in `onStepFinish`",
        ),
      );
    }
    for (const [index, round] of missing.filter(isUnchanged).entries()) {
      const { history = [], questions = [] } = round;
      history.push(...questions.filter((it) => !history.includes(it)));
      history.push(...this.messagesOf(round, `stopped-${this.turn.number}-${index + 1}`));
    }
  }

  private messagesOf({ parts, calls, isAnswered, last }: Round, id: string): Message[] {
    // A provider or guardrail may have refused the newest results, and would do so in every turn.
    const isSuspect = this.turn.hasFailed && !isAnswered;
    const outputOf = ({ toolCallId }: Part): Output => {
      const output = calls.get(toolCallId)?.output;
      return output && !isSuspect ? output : { type: "text", value: output ? WITHHELD : NO_RESULT };
    };
    const content = parts.flatMap((part) => {
      const call = calls.get(part.toolCallId);
      if (part.type !== "tool-call") return part;
      return call ? { ...part, input: call.input } : [];
    });
    if (last?.parts) {
      const convert = (it: Part) =>
        forUi(it, outputOf(it), isSuspect ? undefined : calls.get(it.toolCallId)?.result);
      const message = { id, role: "assistant", parts: content.map(convert) };
      return [message];
    }
    const results = content.flatMap((part) => {
      const { toolCallId, toolName } = part;
      return toolName ? { type: "tool-result", toolCallId, toolName, output: outputOf(part) } : [];
    });
    return [
      { role: "assistant", content },
      { role: "tool", content: results },
    ];
  }
}

/** UI messages are converted for the model, so only their text can match. */
function continues(messages: Message[], history: Message[]): boolean {
  const last = history.at(-1) as Message;
  if (!last.parts) return messages.includes(last);
  return last.role === "user" && questionsOf([last])[0] === questionsOf(messages).at(-1);
}

/** Providers that number their calls repeat the IDs of earlier turns. */
function recentCallIds(history: Message[]): Part["toolCallId"][] {
  const recent = history.slice(history.findLastIndex(({ role }) => role === "user") + 1);
  return recent.flatMap(partsOf).map((it: Part) => it.toolCallId);
}

/** Keeps the metadata, because providers require their signatures of reasoning and tool calls. */
function contentOf(reply: Reply): Part[] {
  const parts = new Map<unknown, Part>();
  for (const it of "parts" in reply ? reply.parts : reply.content) {
    const type = /^(text|reasoning|tool-call)\b/.exec(it.type)?.[0];
    if (!type || ("providerExecuted" in it && it.providerExecuted)) continue;
    const key = "id" in it ? `${type} ${it.id}` : it;
    const part = parts.getOrInsert(key, { type });
    if ("providerMetadata" in it && it.providerMetadata) part.providerOptions = it.providerMetadata;
    if (it.type === "tool-call") [part.toolCallId, part.toolName] = [it.toolCallId, it.toolName];
    else part.text = (part.text ?? "") + ("delta" in it ? it.delta : "text" in it ? it.text : "");
  }
  return [...parts.values()].filter(({ type, text }) => type !== "text" || text);
}

function forUi(
  { toolName, providerOptions, ...part }: Part,
  { value }: Output,
  result: unknown,
): Part {
  const field = toolName ? "callProviderMetadata" : "providerMetadata";
  const common = providerOptions ? { ...part, [field]: providerOptions } : part;
  if (!toolName) return common;
  // An output must have the tool's own type, so a notice becomes an error.
  const outcome =
    result !== undefined
      ? { state: "output-available", output: result }
      : { state: "output-error", errorText: typeof value === "string" ? value : WITHHELD };
  return { ...common, type: `tool-${toolName}`, ...outcome };
}
