// The methods of a client that concern the whole installation rather than a task.

import { randomUUID } from "node:crypto";
import type { ScheduleDefinition, TriggerDefinition } from "../flow.js";
import { checkOptions } from "../options.js";
import { idOf } from "../tenancy.js";
import { activeTraceparent } from "../tracing.js";
import type { Call } from "../transport/http.js";
import type { Schemas } from "../types.js";
import type { Cost } from "../worker/costs.js";
import type { Connection, Filter } from "./connection.js";
import type { Key } from "./messages.js";

export abstract class InstallationClient {
  /** @internal */
  abstract get connection(): Connection;

  /** Limits what a tenant spends per calendar day or month. `{}` removes the budget. Idempotent. */
  async setTenantBudget(
    tenant: Key,
    limits: Cost,
    options: { per?: "day" | "month" } = {},
  ): Promise<Schemas["TenantBudgetView"]> {
    checkOptions(options, ["per"]);
    // JSON would omit it, and so remove the limit.
    const unset = Object.keys(limits).find((meter) => limits[meter] === undefined);
    if (unset) throw new TypeError(`limits.${unset}: expected a number, found undefined`);
    const body = { limits, per: options.per ?? "month" };
    return this.send({ method: "PUT", path: ["tenants", idOf("tenant", tenant), "budget"], body });
  }

  /** Returns a tenant's budget, and its usage in the current period. */
  async tenantBudget(tenant: Key): Promise<Schemas["TenantBudgetView"]> {
    return this.read(["tenants", idOf("tenant", tenant), "budget"]);
  }

  /** Lists the online workers with their host, PID, queues and load. */
  async workers(): Promise<Schemas["WorkerView"][]> {
    return (await this.read<Schemas["WorkerList"]>(["workers"])).workers;
  }

  /** Lists the queues with their backlog, workers and recent outcomes. */
  async queues(): Promise<Schemas["QueueView"][]> {
    return (await this.read<Schemas["QueueList"]>(["queues"])).queues;
  }

  /** Changes the given settings. A `max_depth` of 0 removes it. Requires the admin role. */
  changeQueue(name: string, change: Schemas["QueueChange"]): Promise<Schemas["QueueView"]> {
    return this.send({ method: "POST", path: ["queues", name], body: change });
  }

  /** Lists the concurrency and rate limits that are in use. Requires the admin role. */
  limits(): Promise<Schemas["LimitList"]> {
    return this.read(["limits"]);
  }

  /**
   * Overrides a key's concurrency (`max`) or rate (`limit`, `per` and `burst`). `reset` restores
   * the steps' own values. Requires the admin role.
   */
  changeLimit(
    key: string,
    change: Omit<Schemas["LimitChange"], "key">,
  ): Promise<Schemas["LimitList"]> {
    return this.send({ method: "POST", path: ["limits"], body: { ...change, key } });
  }

  /** Creates or replaces a schedule. Its runs have the caller's permissions. */
  applySchedule(name: string, definition: ScheduleDefinition): Promise<Schemas["ScheduleView"]> {
    return this.send({ method: "PUT", path: ["schedules", name], body: definition });
  }

  /** Validates a schedule and returns its next run times, without saving it. */
  previewSchedule(name: string, definition: ScheduleDefinition): Promise<Schemas["ScheduleView"]> {
    return this.send({ method: "POST", path: ["schedules", name, "preview"], body: definition });
  }

  /** Lists the caller's schedules, or all of them for an admin. */
  async schedules(): Promise<Schemas["ScheduleView"][]> {
    return (await this.read<Schemas["ScheduleList"]>(["schedules"])).schedules;
  }

  /** Returns a schedule with its next and last runs. */
  schedule(name: string): Promise<Schemas["ScheduleView"]> {
    return this.read(["schedules", name]);
  }

  /** Pauses a schedule. Tasks that it has started continue. */
  pauseSchedule(name: string): Promise<Schemas["ScheduleView"]> {
    return this.send({ method: "POST", path: ["schedules", name, "pause"], body: {} });
  }

  /** Resumes a paused schedule. */
  resumeSchedule(name: string): Promise<Schemas["ScheduleView"]> {
    return this.send({ method: "POST", path: ["schedules", name, "resume"], body: {} });
  }

  /** Starts a run of a schedule now, subject to its overlap policy. */
  triggerSchedule(name: string): Promise<Schemas["ScheduledRun"]> {
    const path = ["schedules", name, "trigger"];
    return this.send({ method: "POST", path, body: {}, key: `ts-${randomUUID()}` });
  }

  /** Starts the runs from `from` until before `to`, which defaults to now. Idempotent. */
  async backfillSchedule(
    name: string,
    range: { from: Date | string; to?: Date | string },
  ): Promise<Schemas["ScheduledRun"][]> {
    const call: Call = { method: "POST", path: ["schedules", name, "backfill"], body: range };
    return (await this.send<Schemas["BackfillResponse"]>(call)).runs;
  }

  /** Deletes a schedule, and returns whether it existed. */
  deleteSchedule(name: string): Promise<boolean> {
    return this.delete(["schedules", name]);
  }

  /**
   * Creates or replaces a trigger, which starts or signals a task for each matching event. All
   * trigger methods require the admin role.
   */
  applyTrigger(name: string, definition: TriggerDefinition): Promise<Schemas["TriggerView"]> {
    return this.send({ method: "PUT", path: ["triggers", name], body: definition });
  }

  /** Lists the event triggers. */
  async triggers(): Promise<Schemas["TriggerView"][]> {
    return (await this.read<Schemas["TriggerList"]>(["triggers"])).triggers;
  }

  /** Sends a message to a trigger over HTTP. `id` is the message ID, which deduplicates it. */
  sendEvent(
    trigger: string,
    body: unknown,
    options: Omit<Schemas["TriggerEvent"], "body"> = {},
  ): Promise<Schemas["TriggerEventResponse"]> {
    const event = { ...options, body, id: options.id ?? `ts-${randomUUID()}` };
    const path = ["triggers", trigger, "events"];
    return this.send({ method: "POST", path, body: event, traceparent: activeTraceparent() });
  }

  /** Deletes a trigger, and returns whether it existed. */
  deleteTrigger(name: string): Promise<boolean> {
    return this.delete(["triggers", name]);
  }

  /**
   * Announces a version. Tasks that have read another are blocked before their next side effect.
   */
  announceSource(name: string, version: string): Promise<Schemas["AnnouncedSource"]> {
    return this.send({ method: "POST", path: ["sources"], body: { name, version } });
  }

  protected read<T>(path: string[], query?: Filter): Promise<T> {
    return this.send({ method: "GET", path, ...(query && { query }) });
  }

  protected async send<T>(call: Call): Promise<T> {
    return this.connection.send(call);
  }

  private async delete(path: string[]): Promise<boolean> {
    return (await this.send<Schemas["DeleteResponse"]>({ method: "DELETE", path })).deleted;
  }
}
