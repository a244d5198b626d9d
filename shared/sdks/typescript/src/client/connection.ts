// The state that a client keeps for each tenant and end user.

import { Snapshot } from "../codec.js";
import { activeDelegation, type Delegation, headersOf } from "../tenancy.js";
import type { Call, Http } from "../transport/http.js";
import type { Client } from "./client.js";
import { Results } from "./results.js";
import { Submissions } from "./submissions.js";

export type Filter = Record<string, string | number | string[]>;

/** Sends the requests of one tenant and user. Only those can share a batch or a stream. */
export class Connection {
  /** A view of the client that always uses this connection. */
  readonly client: Client;
  readonly submissions: Submissions;
  readonly results: Results;
  /** By mailbox, the latest message that is being sent. */
  readonly sending = new Map<string, Promise<unknown>>();

  constructor(
    client: Client,
    readonly http: Http,
    readonly patienceMs: number,
    readonly delegation: Delegation,
  ) {
    this.client = Object.create(client, { connection: { value: this } });
    this.submissions = new Submissions(http, patienceMs);
    this.results = new Results(http, patienceMs);
  }

  async send<T>(call: Call): Promise<T> {
    // The caller may change its arguments before the request is sent or retried.
    if (call.body) call.body = new Snapshot(call.body, "request");
    return this.http.send<T>(call, this.patienceMs);
  }

  /** Yields the items of a paged list, which each page has in the field `name`. */
  async *items<T>(name: string, path: string[], filter: Filter = {}): AsyncGenerator<T> {
    let query: Filter | undefined = filter;
    while (query) {
      const page: Record<string, unknown> = await this.send({ method: "GET", path, query });
      yield* page[name] as T[];
      query = page.next_cursor ? { ...filter, cursor: page.next_cursor as string } : undefined;
    }
  }

  /** Sends a request for each page, and adds up their counts and lists. */
  async total<T extends object>(path: string[], request: object): Promise<T> {
    const all: Record<string, unknown> = {};
    for (let cursor: string | undefined; ;) {
      const body = { ...request, ...(cursor && { cursor }) };
      const { next_cursor, ...page } = await this.send<{ next_cursor?: string }>({
        method: "POST",
        path,
        body,
      });
      for (const [name, value] of Object.entries(page) as [string, unknown][]) {
        const known = all[name];
        if (typeof known === "number") all[name] = known + (value as number);
        else if (Array.isArray(known)) all[name] = known.concat(value);
        else all[name] ??= value;
      }
      if (!next_cursor) return all as T;
      cursor = next_cursor;
    }
  }
}

export class Connections {
  /** Weak, because a back end can have any number of users. */
  private readonly byHeaders = new Map<string, WeakRef<Connection>>();
  private readonly collected = new FinalizationRegistry<string>((key) => {
    if (!this.byHeaders.get(key)?.deref()) this.byHeaders.delete(key);
  });
  /** Keeps a connection while its handles are gone, but its batches or streams are in progress. */
  private readonly inUse = new WeakMap<Http, Connection>();

  constructor(
    private readonly client: Client,
    private readonly http: Http,
    private readonly patienceMs: number,
    private readonly delegation: Delegation,
  ) {}

  /** Returns the connection for the caller's tenant and user. */
  current(): Connection {
    const delegation = activeDelegation(this.delegation);
    const headers = headersOf(delegation);
    const key = JSON.stringify(headers);
    const known = this.byHeaders.get(key)?.deref();
    if (known) return known;
    const http = this.http.withHeaders(headers);
    const connection = new Connection(this.client, http, this.patienceMs, delegation);
    this.byHeaders.set(key, new WeakRef(connection));
    this.collected.register(connection, key);
    this.inUse.set(http, connection);
    return connection;
  }
}
