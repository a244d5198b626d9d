// Reads and awaits the published values of a task or conversation.

import { isDeepStrictEqual } from "node:util";
import { Permanent, ResultTimeout } from "../errors.js";
import { checkOptions } from "../options.js";
import { type Call, LONG_POLL_MS } from "../transport/http.js";
import type { Schemas } from "../types.js";
import type { Connection } from "./connection.js";
import { type ResultOptions, waitFor } from "./waiting.js";

export type Published = Record<string, unknown>;
export type WatchOptions = Pick<ResultOptions, "signal">;

export class PublishedReader {
  constructor(
    private readonly connection: Connection,
    private readonly call: () => Call | Promise<Call>,
    /** Throws the error of a task that has ended without a result. */
    private readonly checkResult?: () => Promise<unknown>,
  ) {}

  async read<T>(): Promise<T> {
    return (await this.request()).values as T;
  }

  wait<T>(key: string, options: ResultOptions): Promise<T> {
    const isCheck = options?.timeoutMs === 0;
    return waitFor<T>(isCheck ? { ...options, timeoutMs: undefined } : options, (waiter) => {
      const ended = new AbortController();
      const find = async () => {
        if (typeof key !== "string") throw new TypeError("expected the key of a published value");
        for await (const values of this.watch<Published>({ signal: ended.signal })) {
          if (Object.hasOwn(values, key)) return values[key] as T;
          if (isCheck) throw new ResultTimeout(undefined, 0, waiter.awaited);
        }
        await this.checkResult?.();
        throw new Permanent(`the task has completed without ${waiter.awaited}`);
      };
      waiter.awaited = `the published value "${key}"`;
      waiter.cleanUp = () => ended.abort();
      find().then(waiter.resolve, waiter.reject);
    });
  }

  async *watch<T>(options: WatchOptions): AsyncGenerator<T> {
    checkOptions(options, ["signal"]);
    for (let last: Schemas["PublishedValues"] | undefined; !last?.ended;) {
      const next = await this.request(last?.version, options.signal);
      if (!isDeepStrictEqual(next.values, last?.values)) yield structuredClone(next.values) as T;
      last = next;
    }
  }

  private async request(after?: string, signal?: AbortSignal): Promise<Schemas["PublishedValues"]> {
    const { http, patienceMs } = this.connection;
    const call = await this.call();
    const waitMs = after ? LONG_POLL_MS : 0;
    const query = { ...call.query, after, wait_ms: waitMs };
    return http.send({ ...call, query, waitMs }, patienceMs, signal);
  }
}
