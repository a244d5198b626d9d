// A request within a step. The client receives the provider's response, and does its own retries.

import { EventEmitter, on } from "node:events";
import { withUncertainEffect } from "../models/failures.js";
import type { Attempt } from "../worker/attempt.js";
import { classifyResponse } from "../worker/outcome.js";
import { Exchange } from "./exchange.js";
import type { ModelRequest } from "./request.js";
import { failedResponse, responseOf, streamOf } from "./responses.js";

export async function sendInStep(attempt: Attempt, request: ModelRequest): Promise<Response> {
  const call = new LiveCall(attempt, request);
  try {
    return await call.respond();
  } catch (error) {
    const isClients = call.exchange.isUnanswered || request.outgoing.signal?.aborted;
    if (isClients && !attempt.signal.aborted) throw error;
    return failedResponse(request.outgoing, call.forStep(error));
  }
}

class LiveCall {
  readonly exchange: Exchange;
  private readonly cancelled = new AbortController();
  private readonly emitter = new EventEmitter();
  /** Buffers the events, so that a stream is charged even if nothing reads it. */
  private readonly buffered = on(this.emitter, "event");

  constructor(
    private readonly attempt: Attempt,
    private readonly request: ModelRequest,
  ) {
    const signals = [attempt.signal, this.cancelled.signal, request.outgoing.signal ?? []].flat();
    this.exchange = new Exchange(request, attempt, {
      isOwnStep: false,
      signal: AbortSignal.any(signals),
      onHeaders: (head, isStream) => isStream && this.emitter.emit("stream", head),
      onEvent: (event) => this.emitter.emit("event", event),
    });
  }

  /** Resolves when a stream starts, or when any other response has been read. */
  async respond(): Promise<Response> {
    const { outgoing } = this.request;
    const started = new Promise<Response>((resolve) => this.emitter.once("stream", resolve));
    const finished = this.exchange.run();
    const head = await Promise.race([started, finished.then(() => undefined)]);
    const response = head
      ? responseOf(outgoing, head, this.stream(finished))
      : responseOf(outgoing, await finished, this.exchange.unread.join(""));
    classifyResponse(response, () => this.forStep(this.exchange.failure));
    return response;
  }

  forStep(error: unknown): unknown {
    return withUncertainEffect(error, this.attempt);
  }

  private stream(finished: Promise<Response>): ReadableStream {
    const settled = Promise.allSettled([finished]).then(() => void this.emitter.emit("event"));
    return streamOf(this.events(finished), this.request.outgoing.signal, () => {
      this.cancelled.abort();
      return settled;
    });
  }

  private async *events(finished: Promise<Response>): AsyncGenerator<string> {
    for await (const [event] of this.buffered) {
      if (event === undefined) break;
      yield event;
    }
    await finished.catch((error) => Promise.reject(this.forStep(error)));
    yield* this.exchange.unread;
  }
}
