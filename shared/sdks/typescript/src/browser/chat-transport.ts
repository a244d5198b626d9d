// A transport for the AI SDK's `useChat`.
//
// A transport's stream can only append to one reply. History, retries, rewinds and messages from
// other tabs therefore go through the chat's `setMessages`, which `attach` receives.

import {
  type ChatChunk,
  type ChatMessage,
  canAppend,
  chunksAfter,
  messagesOf,
} from "./chat-messages.js";
import type { ScopedClient } from "./client.js";
import { ScopeError } from "./http.js";
import type { ScopeTurn, TurnPart } from "./state.js";

export interface ChatTransportOptions {
  /** Returns what the conversation receives for a user's message. The default is its text. */
  payload?: (message: ChatMessage) => unknown;
}

type SetMessages<Message> = (update: (messages: Message[]) => Message[]) => void;

interface ChatRequest {
  abortSignal?: AbortSignal | undefined;
}

export class StandfastChatTransport {
  private chat: AttachedChat | undefined;

  constructor(
    private readonly client: ScopedClient<unknown>,
    private readonly options: ChatTransportOptions = {},
  ) {}

  /**
   * Loads the history and keeps the chat up to date. Returns a function that detaches it:
   *
   * ```ts
   * useEffect(() => transport.attach(setMessages, resumeStream), [setMessages, resumeStream]);
   * ```
   */
  attach<Message extends { id: string }>(
    setMessages: SetMessages<Message>,
    resumeStream: () => unknown,
  ): () => void {
    if (this.chat?.isAttached) {
      throw new ScopeError("usage", "this transport is already attached; create one for each chat");
    }
    const set = setMessages as unknown as SetMessages<ChatMessage>;
    const chat = new AttachedChat(this.client, set, resumeStream, this.chat?.stored);
    this.chat = chat;
    return () => chat.detach();
  }

  async sendMessages(
    request: ChatRequest & { messages: ChatMessage[] },
  ): Promise<ReadableStream<ChatChunk>> {
    // An effect that runs before the one that attaches can send a message too.
    if (!this.chat?.isAttached) await Promise.resolve();
    if (!this.chat?.isAttached) {
      const call = "useEffect(() => transport.attach(setMessages, resumeStream), […])";
      throw new ScopeError("usage", `create the transport once, and attach it: ${call}`);
    }
    return this.chat.send(request.messages.at(-1), this.options.payload ?? textOnly, request);
  }

  async reconnectToStream(request: ChatRequest): Promise<ReadableStream<ChatChunk> | null> {
    return this.chat?.isAttached ? this.chat.resume(request) : null;
  }
}

function textOnly({ parts }: ChatMessage): string {
  const other = parts.find(({ type }) => type !== "text");
  if (!other) return parts.map(({ text }) => text).join("\n\n");
  throw new ScopeError("usage", `to send a ${other.type} part, set the transport's \`payload\``);
}

/** A stream that the chat is reading. */
interface Reply {
  /** Resolves to the turn's number once its message is stored. */
  accepted: Promise<number>;
  turn?: number;
  sent: TurnPart[];
  controller: ReadableStreamDefaultController<ChatChunk>;
}

class AttachedChat {
  isAttached = true;
  private readonly replies = new Set<Reply>();
  /** The turns that the user has stopped. They may still be cleaning up, but are not resumed. */
  private readonly stopped = new Set<number>();
  private pendingStops = 0;
  /** The messages of this chat by ID, each with whether the server may have it. */
  private readonly submitted = new Map<string, "sent" | "failed">();
  /** An error that the next `resume` throws, because only a request can fail a chat. */
  private unreported: unknown;
  private connectionError: ScopeError | undefined;
  private canResume = true;
  private settling: ReturnType<typeof setTimeout> | undefined;
  private readonly unsubscribe: () => void;

  constructor(
    private readonly client: ScopedClient<unknown>,
    private readonly setMessages: SetMessages<ChatMessage>,
    private readonly resumeStream: () => unknown,
    /** The IDs of all messages that have come from the server. */
    readonly stored = new Set<string>(),
  ) {
    this.unsubscribe = client.subscribe(() => this.refresh());
    this.settle();
  }

  detach(): void {
    this.isAttached = false;
    this.unsubscribe();
    for (const reply of this.replies) this.end(reply);
  }

  send(
    message: ChatMessage | undefined,
    payloadOf: (message: ChatMessage) => unknown,
    request: ChatRequest,
  ): ReadableStream<ChatChunk> {
    const id = message?.id ?? "";
    if (message?.role !== "user" || this.stored.has(id) || this.submitted.get(id) === "sent") {
      // Restores the messages that the chat has removed.
      this.settle();
      const reason = "a scoped token cannot edit a message or regenerate a reply";
      throw new ScopeError("usage", `${reason}; send a new message, or edit it in your back end`);
    }
    this.submitted.set(id, "sent");
    const submit = async () => this.client.send(await payloadOf(message), { id });
    const accepted = submit();
    accepted.catch(() => this.submitted.set(id, "failed"));
    return this.open(accepted, request);
  }

  resume(request: ChatRequest): ReadableStream<ChatChunk> | null {
    const error = this.unreported;
    this.unreported = undefined;
    if (error) throw error;
    // The chat has aborted its previous resumption, which is not a stop.
    for (const reply of this.replies) this.end(reply);
    const turn = this.runningTurn();
    if (!turn) return null;
    if (request.abortSignal) return this.open(Promise.resolve(turn.number), request);
    this.canResume = false;
    throw new ScopeError("usage", "this version of `ai` cannot stop a resumed reply; upgrade it");
  }

  private open(accepted: Promise<number>, { abortSignal }: ChatRequest): ReadableStream<ChatChunk> {
    let reply: Reply;
    return new ReadableStream<ChatChunk>({
      start: (controller) => {
        reply = { accepted, controller, sent: [] };
        this.replies.add(reply);
        // `useChat` also aborts when it unmounts. It then detaches before this microtask runs.
        const onAbort = () => queueMicrotask(() => this.replies.has(reply) && this.stop());
        abortSignal?.addEventListener("abort", onAbort);
        if (abortSignal?.aborted) onAbort();
        const onAccepted = (turn: number) => {
          reply.turn = turn;
          this.refresh();
        };
        accepted.then(onAccepted, (error) => this.end(reply, error));
      },
      cancel: () => queueMicrotask(() => this.end(reply)),
    });
  }

  /** Stops the turns that the chat is waiting for, last first, so that no queued one starts. */
  private async stop(): Promise<void> {
    const replies = [...this.replies].reverse();
    for (const reply of replies) this.end(reply);
    this.pendingStops++;
    for (const { accepted } of replies) {
      try {
        const turn = await accepted;
        if (await this.client.stop(turn)) this.stopped.add(turn);
      } catch (error) {
        this.unreported = error;
      }
    }
    this.pendingStops--;
    this.refresh();
  }

  private end(reply: Reply, error?: unknown): void {
    if (!this.replies.delete(reply)) return;
    this.settle();
    try {
      if (error) reply.controller.error(error);
      else reply.controller.close();
    } catch {
      // The chat has already cancelled the stream.
    }
  }

  /** Defers changes until the chat has processed the rest of a stream, which takes microtasks. */
  private settle(): void {
    clearTimeout(this.settling);
    this.settling = setTimeout(() => {
      this.settling = undefined;
      this.refresh();
    });
  }

  private refresh(): void {
    if (!this.isAttached || this.settling !== undefined) return;
    const { connection, error, turns } = this.client.getSnapshot();
    if (connection === "failed" && error !== this.connectionError) {
      this.connectionError = error;
      this.unreported = error;
      for (const reply of this.replies) this.end(reply);
    } else if (connection === "live") {
      this.setMessages((shown) => this.merge(shown, turns));
      for (const reply of this.replies) this.advance(reply);
    }
    const isIdle = this.replies.size === 0 && this.settling === undefined;
    if (isIdle && (this.unreported || this.runningTurn())) void this.resumeStream();
  }

  private runningTurn(): ScopeTurn | undefined {
    const { connection, turns } = this.client.getSnapshot();
    const turn = turns.at(-1);
    if (connection !== "live" || !this.canResume || this.pendingStops > 0) return undefined;
    return turn?.state === "running" && !this.stopped.has(turn.number) ? turn : undefined;
  }

  private advance(reply: Reply): void {
    const { turns, closedThrough } = this.client.getSnapshot();
    const turn = turns.findLast(({ number }) => number === reply.turn);
    if (turn?.state === "failed") {
      this.end(reply, new ScopeError("turn_failed", "the reply failed"));
    } else if (!canAppend(reply.sent, turn?.parts ?? [])) {
      // A retry or rewind has replaced text. A new stream replays what is left.
      this.end(reply);
    } else if (turn) {
      for (const chunk of chunksAfter(reply.sent, turn)) reply.controller.enqueue(chunk);
      reply.sent = turn.parts;
      if (turn.state !== "running") this.end(reply);
    } else if (reply.turn !== undefined && reply.turn <= closedThrough) this.end(reply);
  }

  /** Returns the server's messages, after the page's greeting and before the queued messages. */
  private merge(shown: ChatMessage[], turns: ScopeTurn[]): ChatMessage[] {
    const messages = turns.flatMap(messagesOf);
    for (const { id } of messages) this.stored.add(id);
    const isLocal = ({ id }: ChatMessage) => !this.stored.has(id);
    const start = shown.findIndex((it) => it.role === "user" || !isLocal(it));
    const greeting = start < 0 ? shown : shown.slice(0, start);
    // A failed message stays until the next one, so that `regenerate` can send it again.
    const queued = shown
      .slice(greeting.length)
      .filter(
        (it) => isLocal(it) && (this.submitted.get(it.id) !== "failed" || it === shown.at(-1)),
      );
    return [...greeting, ...messages, ...queued];
  }
}
