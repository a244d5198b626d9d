// The conversation around a turn: its state before and after, and its steering messages.

import { keyOf } from "../client/messages.js";
import { decode } from "../codec.js";
import type { Conversation } from "../conversations/conversation.js";
import type { ConversationDefinition } from "../conversations/definition.js";
import { encodeState, initialState } from "../conversations/state.js";
import { RUNTIME } from "../functions/protocol.js";
import type { Call } from "../transport/http.js";
import type { Schemas } from "../types.js";
import { packExact } from "../values/pack.js";
import { unpack } from "../values/unpack.js";
import type { Namespace, State } from "./namespace.js";
import { delayOf, type TurnScenario, undelayed } from "./scenario.js";
import type { Timeline } from "./timeline.js";

export class TestTurn {
  private readonly definition: ConversationDefinition;
  private readonly key: string;
  private readonly messages: unknown[];
  /** By index, the numbers of the `messages` that were sent. */
  private readonly numbers = new Map<number, number>();

  constructor(
    private readonly conversation: Conversation,
    private readonly scenario: TurnScenario,
    /** Acts for the scenario's tenant and user. */
    private readonly sender: Namespace,
  ) {
    const { key = "test", messages = [] } = scenario;
    this.definition = conversation.definition as ConversationDefinition;
    if (!Array.isArray(messages)) throw new TypeError("messages: expected an array");
    if (messages.length > 0 && this.definition.conversation.fields.conversation.busy !== "steer") {
      throw new TypeError(
        '`messages` needs a conversation with busy: "steer"; run a turn for each message, and ' +
          "use `cancel` to interrupt one",
      );
    }
    this.key = keyOf("key", key);
    this.messages = messages;
  }

  /**
   * Stores the scenario's `state`, which only a turn can do. Call it before the conversation is
   * announced, so that none of its options applies to that turn.
   */
  async prepare(namespace: Namespace): Promise<void> {
    const { name } = this.definition;
    if (this.scenario.state === undefined) return;
    const value = decode(encodeState(name, this.scenario.state));
    await this.send(null, { wait_for_handlers: true, conversation: {} });
    const { ready } = await namespace.get<State>("/test/state");
    const { queue, ...step } = ready[0] as State["ready"][number];
    const request = { worker: "test", handlers: [name], queue, step };
    const { attempt, epoch } = await namespace.post<Schemas["Claim"]>(["claims"], request);
    const post = (route: string, fields: object) =>
      namespace.post(["claims", step.task, step.step, route], {
        ...{ worker: "test", attempt, epoch },
        ...fields,
      });
    for (const [seen, [kind, args]] of Object.entries({ state: null, save: { value } }).entries()) {
      const call = { step: { id: `turn.${kind}-1`, args }, kind, seen, fingerprint: kind };
      await post("sync", { from: seen, runtime: RUNTIME, calls: [call] });
    }
    await post("complete", { outcome: { status: "succeeded" } });
  }

  /** Starts the turn, and returns its task. */
  async start(message: unknown, timeline: Timeline): Promise<string> {
    const { task } = await this.message(await this.send(message));
    for (const [index, item] of this.messages.entries()) {
      timeline.at(timeline.now + delayOf(item), async () => {
        this.numbers.set(index, await this.send(undelayed(item)));
      });
    }
    return task as string;
  }

  /** Returns what the next turn would find. */
  async outcome(): Promise<{ state: unknown; waiting: unknown[] }> {
    const { name, conversation } = this.definition;
    const { initial, state } = await this.get<Schemas["ConversationState"]>("state");
    const waiting = [];
    for (const [index, item] of this.messages.entries()) {
      const number = this.numbers.get(index);
      if (!number || (await this.message(number)).status !== "steered")
        waiting.push(undelayed(item));
    }
    const saved = initial ? initialState(name, conversation.initial) : unpack(state, "state");
    return { state: saved, waiting };
  }

  /** Returns the message's number. */
  private async send(given: unknown, options = this.conversation.fields): Promise<number> {
    const { name } = this.definition;
    const { number } = await this.sender.once<Schemas["MessageResponse"]>({
      method: "POST",
      path: ["conversations", name, "messages"],
      query: { key: this.key },
      body: { message: packExact(given, `${name}.message`), options },
    });
    return number as number;
  }

  private async message(from: number): Promise<Schemas["MessageView"]> {
    const { messages } = await this.get<Schemas["MessagePage"]>("messages", { from, count: 1 });
    return messages[0] as Schemas["MessageView"];
  }

  private get<T>(route: string, query: Call["query"] = {}): Promise<T> {
    const path = ["conversations", this.definition.name, route];
    return this.sender.get(path, { key: this.key, ...query });
  }
}
