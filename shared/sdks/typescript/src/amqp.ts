// Submits and stops tasks, sends signals and receives results over AMQP. See `docs/reference/amqp.md`.

import { randomUUID } from "node:crypto";
import { type ConfirmChannel, type ConsumeMessage, connect } from "amqplib";
import { type SendSignalOptions, signalFields } from "./client/messages.js";
import { refuseInTask } from "./client/outside-tasks.js";
import { outputOf, type ResultOptions, type Waiter, waitFor } from "./client/waiting.js";
import { decode, encode } from "./codec.js";
import { ApiError, ConfigurationError, Unreachable } from "./errors.js";
import type { HandlerReference, ResultOf } from "./handler.js";
import { checkOptions } from "./options.js";
import {
  type CallArguments,
  callPlan,
  type FunctionPlan,
  type Plan,
  type StartOptions,
} from "./plan.js";
import {
  type ActingOptions,
  activeDelegation,
  type Delegation,
  delegationOf,
  headersOf,
} from "./tenancy.js";
import { activeTraceparent } from "./tracing.js";
import { cleanToken } from "./transport/address.js";
import {
  backoffMs,
  isTransient,
  PATIENCE_MS,
  pause,
  TIMER_MS_MAX,
  tlsAdvice,
} from "./transport/retry.js";
import type { Schemas } from "./types.js";

/** How long the broker may take to open a connection. */
const CONNECT_MS = 10_000;
/** The default heartbeat interval. A dead peer is detected after two intervals. */
const HEARTBEAT_SECONDS = "10";
/** The broker deletes the result queue of a publisher that has been gone for this long. */
const RESULT_QUEUE_EXPIRY_MS = 3_600_000;
/** RabbitMQ's direct reply queue. */
const REPLIES = "amq.rabbitmq.reply-to";
/** Matches the reply code with which a broker rejects a user or virtual host. */
const REFUSED = / (4\d\d|530) \(/;

export interface AmqpPublisherOptions extends ActingOptions {
  /** The broker, such as `amqp://user:password@host:5672/%2f`. */
  url: string;
  /** Publishes as this token's principal rather than as the broker's user. */
  token?: string;
  /** The installation's `--amqp-prefix`. The default is `standfast`. */
  exchange?: string;
  /** How long to retry and wait for a reply. The default is two minutes. */
  patienceMs?: number;
}

/** The message types by routing key. */
export interface Messages {
  submit: Plan | FunctionPlan;
  stop: Schemas["StopRequest"] & { task: string };
  signal: { name: string } & Omit<SendSignalOptions, "id">;
  "source.announce": Schemas["SourceVersion"];
}

/** A caller that waits for the confirm or the reply of one message. */
interface Pending {
  resolve(reply: Buffer): void;
  reject(error: Error): void;
}

interface Delivery {
  id: string | undefined;
  wantsReply: boolean;
  resultTo?: string | undefined;
  correlationId?: string;
}

/**
 * Publishes through RabbitMQ, without access to the HTTP API.
 *
 * It needs `amqplib` 0.10.7 or newer, and throws the same errors as `Client`. After a lost
 * connection, it sends a message again with the same ID for up to `patienceMs`.
 *
 * `call` and `callPlan` receive results on a temporary queue, so the broker user needs the
 * configure and read permissions on `standfast-results-*`. A result above 256 KiB throws an
 * `ApiError` with the status 413. Fetch it over HTTP instead.
 */
export class AmqpPublisher {
  // Truly private, so that logging a publisher does not reveal its credentials.
  readonly #url: URL;
  readonly #token: string;
  private readonly delegation: Delegation;
  private readonly exchange: string;
  private readonly patienceMs: number;
  private channel: Promise<ConfirmChannel> | undefined;
  private hasConnected = false;
  private isClosed = false;
  /** Both by correlation ID. */
  private readonly pending = new Map<string, Pending>();
  private readonly waiters = new Map<string, Waiter>();
  /** Durable, so that results survive a lost connection. Declared on first use. */
  private readonly resultQueue = `standfast-results-${randomUUID()}`;
  private isResuming = false;
  private consumer: Promise<unknown> | undefined;

  /** Connects on first use, and reconnects automatically. */
  constructor(options: AmqpPublisherOptions) {
    checkOptions(options, ["url", "token", "exchange", "patienceMs", "tenant", "user", "groups"]);
    const { url, token, exchange, patienceMs, ...acting } = options;
    // The URL may hold a password, so no error repeats it.
    if (!/^amqps?:/.test(url) || !URL.canParse(url)) {
      throw new TypeError("url: expected a broker URL such as amqp://user@host");
    }
    this.#url = new URL(url);
    const { searchParams } = this.#url;
    if (!searchParams.has("heartbeat")) searchParams.set("heartbeat", HEARTBEAT_SECONDS);
    this.#token = cleanToken(token);
    this.delegation = delegationOf(acting);
    this.exchange = exchange ?? "standfast";
    this.patienceMs = patienceMs ?? PATIENCE_MS;
  }

  /** Calls a handler and returns its result, like `client.start(…).result()`. */
  async call<T = unknown>(
    handler: HandlerReference<T>,
    ...rest: CallArguments<T, StartOptions & ResultOptions>
  ): Promise<ResultOf<T>> {
    const { key, timeoutMs, signal, ...options } = rest[1] ?? {};
    return this.callPlan(callPlan(handler, rest[0], options), { key, timeoutMs, signal });
  }

  /** Submits a plan and returns the task's result, like `client.startPlan(…).result()`. */
  async callPlan<T = unknown>(
    plan: Plan | FunctionPlan,
    { key, ...options }: ResultOptions & { key?: string | undefined } = {},
  ): Promise<T> {
    const correlationId = randomUUID();
    const result = await waitFor(options, (waiter) => {
      this.waiters.set(correlationId, waiter);
      waiter.cleanUp = () => this.waiters.delete(correlationId);
      const delivery = { id: key, resultTo: this.resultQueue, correlationId };
      this.request<Schemas["Submitted"]>("submit", plan, delivery).then(({ id }) => {
        waiter.task = id;
      }, waiter.reject);
    });
    return outputOf<T>(result);
  }

  /**
   * Submits a plan and returns the task's `id`. The same key and plan return the same task. With
   * `resultTo`, the task's result is published to that queue.
   */
  submit(
    plan: Plan | FunctionPlan,
    key?: string,
    { resultTo }: { resultTo?: string } = {},
  ): Promise<Schemas["Submitted"]> {
    return this.request("submit", plan, { id: key, resultTo });
  }

  /** Stops a task. Idempotent. */
  stop(task: string, request: Schemas["StopRequest"] = {}): Promise<Schemas["Stopped"]> {
    return this.request("stop", { ...request, task }, { id: undefined });
  }

  /** Sends a signal to one task, or by key, like `client.signal`. */
  async signal(name: string, options: SendSignalOptions = {}): Promise<Schemas["MessageResponse"]> {
    const { id, ...message } = signalFields(name, options, this.sender);
    return this.request("signal", message, { id });
  }

  /** Announces the current version of a data source, like `client.announceSource`. */
  announceSource(name: string, version: string): Promise<Schemas["AnnouncedSource"]> {
    return this.request("source.announce", { name, version }, { id: undefined });
  }

  /** Publishes a message and waits only until the broker has stored it. `id` deduplicates it. */
  async publish<K extends keyof Messages>(
    kind: K,
    message: Messages[K],
    id?: string,
  ): Promise<void> {
    if (kind === "signal") {
      const { name, ...options } = message as Messages["signal"];
      const { id: chosen, ...fields } = signalFields(
        name,
        { ...options, ...(id && { id }) },
        this.sender,
      );
      await this.send(kind, fields, { id: chosen, wantsReply: false });
    } else await this.send(kind, message, { id, wantsReply: false });
  }

  /** Closes the connection, so that the process can exit. Pending calls are rejected. */
  async close(): Promise<void> {
    if (this.isClosed) return;
    this.isClosed = true;
    for (const { reject } of this.waiters.values()) reject(new Error("the publisher is closed"));
    const channel = await this.channel?.catch(() => undefined);
    // If the connection is already lost, the queue expires instead.
    if (this.consumer) await channel?.deleteQueue(this.resultQueue).catch(() => {});
    if (this.channel) await channel?.close();
  }

  private get sender(): Delegation {
    return activeDelegation(this.delegation);
  }

  private async request<T>(
    kind: keyof Messages,
    message: object,
    delivery: Omit<Delivery, "wantsReply">,
  ): Promise<T> {
    const content = await this.send(kind, message, { ...delivery, wantsReply: true });
    const reply = decode(String(content)) as { problem?: Schemas["Problem"] };
    if (reply.problem) throw ApiError.of(reply.problem.status, reply.problem);
    return Object.values(reply)[0] as T; // a reply has one field, named after its type
  }

  /** Publishes until the broker has confirmed the message and any reply has arrived. */
  private send(kind: keyof Messages, message: object, delivery: Delivery): Promise<Buffer> {
    refuseInTask();
    const { id, wantsReply, resultTo, correlationId = randomUUID() } = delivery;
    const content = Buffer.from(encode(message, kind === "submit" ? "plan" : kind));
    const token = this.#token;
    const traceparent = activeTraceparent();
    const properties = {
      contentType: "application/json",
      persistent: true,
      mandatory: true,
      messageId: id ?? `ts-${randomUUID()}`,
      correlationId,
      headers: {
        ...headersOf(this.sender),
        ...(token && { "standfast-token": token }),
        ...(resultTo && { "standfast-result-to": resultTo }),
        ...(traceparent && { traceparent }),
      },
      ...(!token && { userId: decodeURIComponent(this.#url.username) || "guest" }),
      ...(wantsReply && { replyTo: REPLIES }),
    };
    return this.retrying(async (deadline) => {
      const channel = await (resultTo === this.resultQueue ? this.consuming() : this.connected());
      let late = "the broker has not confirmed the message in time";
      let timer: NodeJS.Timeout | undefined;
      try {
        return await new Promise<Buffer>((resolve, reject) => {
          this.pending.set(correlationId, { resolve, reject });
          const timeLeft = Math.min(deadline - performance.now(), TIMER_MS_MAX);
          timer = setTimeout(() => reject(new Unreachable(late)), timeLeft);
          channel.publish(this.exchange, kind, content, properties, (error) => {
            if (error) reject(new Unreachable(`the broker rejected the message: ${error.message}`));
            else if (!wantsReply) resolve(content);
            late = `the broker has message ${properties.messageId}, but no reply came in time`;
          });
        });
      } finally {
        clearTimeout(timer);
        this.pending.delete(correlationId);
      }
    });
  }

  private async retrying<T>(operation: (deadline: number) => Promise<T>): Promise<T> {
    const deadline = performance.now() + this.patienceMs;
    for (let retries = 0; ; retries++) {
      try {
        return await operation(deadline);
      } catch (error) {
        const delay = backoffMs(retries);
        if (!isTransient(error) || performance.now() + delay > deadline) throw error;
        await pause(delay, undefined);
      }
    }
  }

  private connected(): Promise<ConfirmChannel> {
    if (this.isClosed) throw new Error("the publisher is closed");
    this.channel ??= this.open().catch((error) => {
      this.channel = undefined;
      throw this.connectionError(error);
    });
    return this.channel;
  }

  private connectionError(cause: NodeJS.ErrnoException): Error {
    if (REFUSED.test(cause.message)) return cause;
    const message = `cannot connect to the broker: ${cause.message || cause.code}`;
    if (this.hasConnected) return new Unreachable(message, { cause });
    if (cause.message.includes("Expected ConnectionOpenOk")) {
      const vhost = this.#url.pathname.slice(1) || "/";
      const reason = `virtual host "${vhost}" does not exist, or this user has no access to it`;
      return new ConfigurationError(reason, { cause });
    }
    const advice = tlsAdvice(cause);
    if (advice) return new ConfigurationError(`${message}; ${advice}`, { cause });
    return new Unreachable(message, { cause });
  }

  private async open(): Promise<ConfirmChannel> {
    const clientProperties = { connection_name: "standfast publisher" };
    const options = { timeout: CONNECT_MS, noDelay: true, clientProperties };
    const connection = await connect(this.#url.href, options);
    this.hasConnected = true;
    connection.on("error", () => {}); // handled when the channel closes
    const channel = await connection.createConfirmChannel();
    channel.on("error", (error) => this.rejectPending(error));
    channel.on("close", () => {
      this.channel = this.consumer = undefined;
      this.rejectPending(new Unreachable("the connection to the broker was lost"));
      connection.close().catch(() => {}); // it may already be closed
      setImmediate(() => this.resumeResults());
    });
    channel.on("return", ({ properties }) => {
      const reason = `no queue is bound to exchange ${this.exchange}; has a scheduler started?`;
      this.pending.get(properties.correlationId)?.reject(new Error(reason));
    });
    const onReply = (reply: ConsumeMessage | null) =>
      reply && this.pending.get(reply.properties.correlationId)?.resolve(reply.content);
    await channel.consume(REPLIES, onReply, { noAck: true });
    return channel;
  }

  /** Returns a channel that consumes the result queue. */
  private async consuming(): Promise<ConfirmChannel> {
    const channel = await this.connected();
    this.consumer ??= channel
      .assertQueue(this.resultQueue, { durable: true, expires: RESULT_QUEUE_EXPIRY_MS })
      .then(({ queue }) => channel.consume(queue, (message) => this.onResult(channel, message)));
    await this.consumer.catch((cause) => {
      // A 404 means that the queue's cluster node is down.
      if (REFUSED.test(cause.message) && cause.code !== 404) throw cause;
      throw new Unreachable(`cannot consume results: ${cause.message}`, { cause });
    });
    return channel;
  }

  private onResult(channel: ConfirmChannel, message: ConsumeMessage | null): void {
    if (this.isClosed) return;
    if (!message) {
      this.consumer = undefined; // the broker cancelled it
      this.resumeResults();
      return;
    }
    const waiter = this.waiters.get(message.properties.correlationId);
    if (waiter) {
      const { result, problem } = decode(String(message.content)) as Schemas["ResultLine"];
      if (result) waiter.resolve(result);
      else if (problem) waiter.reject(new ApiError(problem.status, problem));
    }
    channel.ack(message);
  }

  private resumeResults(): void {
    if (this.isResuming) return;
    this.isResuming = true;
    this.retrying(async () => this.waiters.size > 0 && this.consuming())
      .catch((error) => {
        for (const { reject } of this.waiters.values()) reject(error);
      })
      .finally(() => {
        this.isResuming = false;
      });
  }

  private rejectPending(error: Error): void {
    for (const { reject } of this.pending.values()) reject(error);
  }
}
