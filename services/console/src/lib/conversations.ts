// The address of a conversation, and the actions on it.

import type { Action } from "./actions";
import { client, type Schemas, unwrap } from "./api";
import { linkTo } from "./router";
import { option, plural, quoted } from "./text";

export type ConversationView = Schemas["ConversationView"];

export interface Address {
  name: string;
  key: string;
  owner?: string | undefined;
}

/** `from` is the number of the first message to show. */
export function conversationLink({ name, key, owner }: Address, from?: number): string {
  const path = `/tasks/conversations/${encodeURIComponent(name)}`;
  return linkTo(path, { key, owner, from: from?.toString() });
}

export function paramsOf({ name, key, owner }: Address) {
  return { path: { name }, query: { key, ...(owner && { owner }) } };
}

export function openTurn({ turn }: ConversationView): Schemas["TurnView"] | undefined {
  return turn && !/^(completed|failed|cancelled)$/.test(turn.state ?? "") ? turn : undefined;
}

function command(verb: string, { name, key, owner }: ConversationView): string {
  return `standfast conversation ${verb} ${name} ${quoted(key)}${option("owner", owner)}`;
}

export function stopTurn(conversation: ConversationView, turn: number): Action {
  return {
    title: "Stop turn",
    says: `Stops turn ${turn} once its running side effects have finished. It keeps its changes to the state, and later messages still run.`,
    fields: [],
    isDanger: true,
    command: () => `${command("stop", conversation)} --turn ${turn}`,
    run: async () => {
      const request = { params: paramsOf(conversation), body: { turn } };
      const { stopped } = await unwrap(client.POST("/v1/conversations/{name}/stop", request));
      if (!stopped) throw new Error(`Turn ${turn} has already ended.`);
    },
  };
}

export function closeConversation(conversation: ConversationView): Action {
  const { waiting, last_message: through } = conversation;
  const discarded = waiting > 0 ? `${plural(waiting, "waiting message")} and ` : "";
  return {
    title: "Close conversation",
    says: `Stops any running turn, and permanently discards ${discarded}the state. The next message opens a new conversation with the same key.`,
    fields: [],
    isDanger: true,
    command: () => command("close", conversation),
    run: () => {
      const request = { params: paramsOf(conversation), body: { through } };
      return unwrap(client.POST("/v1/conversations/{name}/close", request));
    },
  };
}
