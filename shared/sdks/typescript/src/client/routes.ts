// Generated from the OpenAPI document by tests/scripts/sdk-clients. Do not edit.
// The client's methods that only pass their arguments to a route.

import { randomUUID } from "node:crypto";
import type { ScheduleDefinition, TriggerDefinition } from "../flow.js";
import type { LeaseTerms } from "../plan.js";
import type { Schemas } from "../types.js";
import type { Connection, Filter } from "./connection.js";

export abstract class Routes {
  /** @internal */
  abstract get connection(): Connection;

  /** Returns a task. */
  async get(task: string): Promise<Schemas["TaskView"]> {
    const path = ["tasks", task];
    return this.connection.send({ method: "GET", path });
  }

  /** Explains a task's state, what happens next, and what stopping it would do. */
  async explain(task: string): Promise<Schemas["Explain"]> {
    const path = ["tasks", task, "explain"];
    return this.connection.send({ method: "GET", path });
  }

  /** Returns a step with its input and output. */
  async step(task: string, step: string): Promise<Schemas["StepView"]> {
    const path = ["tasks", task, "steps", step];
    return this.connection.send({ method: "GET", path });
  }

  /** Yields a task's steps in plan order. */
  steps(task: string): AsyncGenerator<Schemas["StepView"]> {
    return this.connection.items("steps", ["tasks", task, "steps"]);
  }

  /** Yields the child tasks and detached tasks that one step has started. */
  stepChildren(task: string, step: string): AsyncGenerator<Schemas["ChildView"]> {
    return this.connection.items("children", ["tasks", task, "steps", step, "children"]);
  }

  /** Yields a task's side effects, with their requests and receipts. */
  effects(task: string): AsyncGenerator<Schemas["EffectView"]> {
    return this.connection.items("effects", ["tasks", task, "effects"]);
  }

  /** Lists a task's artifacts. */
  async artifacts(task: string): Promise<Schemas["ArtifactView"][]> {
    const path = ["tasks", task, "artifacts"];
    const response: Schemas["ArtifactPage"] = await this.connection.send({ method: "GET", path });
    return response.artifacts;
  }

  /** Returns a task's permissions, budget and spending. */
  async lease(task: string): Promise<Schemas["LeaseView"]> {
    const path = ["tasks", task, "lease"];
    return this.connection.send({ method: "GET", path });
  }

  /**
   * Changes a task's lease. `action` is `renew`, `narrow` or `revoke`.
   *
   * `lease` has the same form as in a plan. Omitted fields keep their values.
   */
  async changeLease(
    task: string,
    action: Schemas["LeaseAction"],
    lease?: LeaseTerms,
    reason?: string,
  ): Promise<Schemas["LeaseView"]> {
    const path = ["tasks", task, "lease"];
    return this.connection.send({ method: "POST", path, body: { action, lease, reason } });
  }

  /**
   * Changes a task's `goal`, its `deadline`, or the `inputs` of its pending steps.
   *
   * `deadline` is a duration from now, such as `48h`, or a timestamp. `inputs` has the complete
   * new input of each step, by step ID.
   */
  async amend(task: string, change: Schemas["AmendRequest"]): Promise<Schemas["AmendResponse"]> {
    const path = ["tasks", task, "amend"];
    return this.connection.send({ method: "POST", path, body: change });
  }

  /** Pauses a task: running attempts finish, and no new ones start. */
  async pause(task: string, reason?: string): Promise<Schemas["Paused"]> {
    const path = ["tasks", task, "pause"];
    return this.connection.send({ method: "POST", path, body: { reason } });
  }

  /** Resumes a paused task. */
  async resume(task: string, reason?: string): Promise<Schemas["Paused"]> {
    const path = ["tasks", task, "resume"];
    return this.connection.send({ method: "POST", path, body: { reason } });
  }

  /** Makes a principal such as `user:ben` the task's owner. Idempotent. */
  async handOver(task: string, to: string, reason?: string): Promise<Schemas["HandedOver"]> {
    const path = ["tasks", task, "hand-over"];
    return this.connection.send({ method: "POST", path, body: { to, reason } });
  }

  /**
   * Permanently deletes a finished task and its child tasks. Requires an admin token.
   *
   * Its idempotency key becomes free.
   */
  async purge(task: string): Promise<Schemas["PurgeResponse"]> {
    const path = ["tasks", task];
    return this.connection.send({ method: "DELETE", path, idempotent: false });
  }

  /** Checks a task's records against its history. */
  async verify(task: string): Promise<Schemas["VerifyReport"]> {
    const path = ["tasks", task, "verify"];
    return this.connection.send({ method: "GET", path });
  }

  /** Rebuilds a task's damaged records from its history. Requires the admin role. */
  async repair(task: string): Promise<Schemas["RepairReport"]> {
    const path = ["tasks", task, "repair"];
    return this.connection.send({ method: "POST", path, body: {} });
  }

  /** Previews a `stop` and returns the digest that confirms it. */
  async stopPlan(task: string, mode: Schemas["StopMode"] = "halt"): Promise<Schemas["StopPlan"]> {
    const path = ["tasks", task, "stop-plan"];
    return this.connection.send({ method: "GET", path, query: { mode } });
  }

  /**
   * Cancels a task. `mode` is `halt`, `drain` or `undo`. Idempotent.
   *
   * With the `digest` from `stopPlan`, it fails with `ApiError` (`plan_moved`) and cancels
   * nothing if the preview is outdated.
   */
  async stop(task: string, request: Schemas["StopRequest"] = {}): Promise<Schemas["Stopped"]> {
    const path = ["tasks", task, "stop"];
    return this.connection.send({ method: "POST", path, body: request });
  }

  /** Previews `stopMany`. Its `tasks` is the number to pass as `expected`. */
  async countStops(
    request: Schemas["CountStopsRequest"],
  ): Promise<Omit<Schemas["StopsCounted"], "next_cursor">> {
    return this.connection.total(["stops", "count"], request);
  }

  /**
   * Cancels the tasks that match `filter`, such as `{"kind": "import"}`.
   *
   * It cancels at most `expected`, and fails with `ApiError` if more match. If the call is
   * interrupted, repeat it to continue.
   */
  async stopMany(
    request: Schemas["StopManyRequest"],
  ): Promise<Omit<Schemas["StopsDone"], "next_cursor">> {
    return this.connection.total(["stops"], request);
  }

  /** Returns one page of a task's checkpoints. `limit` and `cursor` select it. */
  async checkpoints(task: string, query: Filter = {}): Promise<Schemas["CheckpointPage"]> {
    const path = ["tasks", task, "checkpoints"];
    return this.connection.send({ method: "GET", path, query });
  }

  /**
   * Rewinds a task, so that a step and its dependents run again. Pass the `digest` from
   * `rewindPlan`. Idempotent.
   */
  async rewind(
    task: string,
    request: Schemas["RewindRequest"],
  ): Promise<Schemas["RewindResponse"]> {
    const path = ["tasks", task, "rewind"];
    return this.connection.send({ method: "POST", path, body: request });
  }

  /** Previews `rewindMany`. */
  async countRewinds(
    request: Schemas["CountRewindsRequest"],
  ): Promise<Omit<Schemas["CountRewindsResponse"], "next_cursor">> {
    return this.connection.total(["rewinds", "count"], request);
  }

  /**
   * Reruns the failed steps of up to `expected` matching tasks.
   *
   * If the call is interrupted, repeat it to continue.
   */
  async rewindMany(
    request: Schemas["RewindManyRequest"],
  ): Promise<Omit<Schemas["RewindManyResponse"], "next_cursor">> {
    return this.connection.total(["rewinds"], request);
  }

  /** Previews which steps a `fork` would keep and which it would run. */
  async forkPlan(task: string, request: Schemas["ForkRequest"] = {}): Promise<Schemas["ForkPlan"]> {
    const path = ["tasks", task, "forks", "plan"];
    return this.connection.send({ method: "POST", path, body: request });
  }

  /**
   * Starts a new task from this task's state after a step or checkpoint.
   *
   * By default, all finished steps are kept. `input` overrides task inputs and `plan` replaces
   * the plan. `key` is an idempotency key.
   */
  async fork(
    task: string,
    request: Schemas["ForkRequest"] = {},
    key = `ts-${randomUUID()}`,
  ): Promise<Schemas["Submitted"]> {
    const path = ["tasks", task, "forks"];
    return this.connection.send({ method: "POST", path, body: request, key });
  }

  /** Yields the approvals and other holds that you can answer, oldest first. */
  inbox(): AsyncGenerator<Schemas["InboxItem"]> {
    return this.connection.items("items", ["inbox"]);
  }

  /** Returns a step's open request. Unlike `inbox`, it includes the workspace's `diffs`. */
  async question(task: string, step: string): Promise<Schemas["Question"]> {
    const path = ["tasks", task, "steps", step, "question"];
    return this.connection.send({ method: "GET", path });
  }

  /** Takes a step over from the workers. It is held until you `answer` with its result. */
  async take(task: string, step: string, reason?: string): Promise<Schemas["StepChangeResponse"]> {
    const path = ["tasks", task, "steps", step, "take"];
    return this.connection.send({ method: "POST", path, body: { reason } });
  }

  /** Adds an approver, such as `group:finance`, to a step's open request. Idempotent. */
  async escalate(
    task: string,
    step: string,
    to: string,
    reason?: string,
  ): Promise<Schemas["StepChangeResponse"]> {
    const path = ["tasks", task, "steps", step, "escalate"];
    return this.connection.send({ method: "POST", path, body: { to, reason } });
  }

  /** Lists the tools that are approved for the rest of a task, by `approve` with `always`. */
  async standingApprovals(task: string): Promise<Schemas["StandingApproval"][]> {
    const path = ["tasks", task, "standing-approvals"];
    const response: Schemas["StandingApprovalList"] = await this.connection.send({
      method: "GET",
      path,
    });
    return response.items;
  }

  /** Makes a tool's later calls ask again, and returns the remaining approvals. Idempotent. */
  async revokeStandingApproval(task: string, tool: string): Promise<Schemas["StandingApproval"][]> {
    const path = ["tasks", task, "standing-approvals", tool];
    const response: Schemas["StandingApprovalList"] = await this.connection.send({
      method: "DELETE",
      path,
    });
    return response.items;
  }

  /** Lists your conversations, most recently active first. */
  conversations(): AsyncGenerator<Schemas["ConversationView"]> {
    return this.connection.items("conversations", ["conversations"]);
  }

  /**
   * Announces the current version of a data source.
   *
   * Tasks that have read another version are blocked before their next side effect.
   */
  async announceSource(name: string, version: string): Promise<Schemas["AnnouncedSource"]> {
    const path = ["sources"];
    return this.connection.send({ method: "POST", path, body: { name, version } });
  }

  /** Lists the online workers with their host, PID, queues and load. */
  async workers(): Promise<Schemas["WorkerView"][]> {
    const path = ["workers"];
    const response: Schemas["WorkerList"] = await this.connection.send({ method: "GET", path });
    return response.workers;
  }

  /** Lists the queues with their backlog, workers and recent throughput. */
  async queues(): Promise<Schemas["QueueView"][]> {
    const path = ["queues"];
    const response: Schemas["QueueList"] = await this.connection.send({ method: "GET", path });
    return response.queues;
  }

  /** Changes the given settings. A `max_depth` of 0 removes it. Requires the admin role. */
  async changeQueue(name: string, change: Schemas["QueueChange"]): Promise<Schemas["QueueView"]> {
    const path = ["queues", name];
    return this.connection.send({ method: "POST", path, body: change });
  }

  /** Lists the concurrency and rate limits that are in use. Requires the admin role. */
  async limits(): Promise<Schemas["LimitList"]> {
    const path = ["limits"];
    return this.connection.send({ method: "GET", path });
  }

  /**
   * Overrides a key's concurrency (`max`) or rate (`limit`, `per` and `burst`). `reset`
   * restores the steps' own values. Requires the admin role.
   */
  async changeLimit(
    key: string,
    change: Omit<Schemas["LimitChange"], "key">,
  ): Promise<Schemas["LimitList"]> {
    const path = ["limits"];
    return this.connection.send({ method: "POST", path, body: { ...change, key } });
  }

  /** Creates or replaces a schedule. Its runs have the caller's permissions. */
  async applySchedule(
    name: string,
    definition: ScheduleDefinition,
  ): Promise<Schemas["ScheduleView"]> {
    const path = ["schedules", name];
    return this.connection.send({ method: "PUT", path, body: definition });
  }

  /** Validates a schedule and returns its next run times, without saving it. */
  async previewSchedule(
    name: string,
    definition: ScheduleDefinition,
  ): Promise<Schemas["ScheduleView"]> {
    const path = ["schedules", name, "preview"];
    return this.connection.send({ method: "POST", path, body: definition });
  }

  /** Lists the caller's schedules, or all of them for an admin. */
  async schedules(): Promise<Schemas["ScheduleView"][]> {
    const path = ["schedules"];
    const response: Schemas["ScheduleList"] = await this.connection.send({ method: "GET", path });
    return response.schedules;
  }

  /** Returns a schedule with its next and last runs. */
  async schedule(name: string): Promise<Schemas["ScheduleView"]> {
    const path = ["schedules", name];
    return this.connection.send({ method: "GET", path });
  }

  /** Pauses a schedule. Tasks that it has started continue. */
  async pauseSchedule(name: string): Promise<Schemas["ScheduleView"]> {
    const path = ["schedules", name, "pause"];
    return this.connection.send({ method: "POST", path, body: {} });
  }

  /** Resumes a paused schedule. */
  async resumeSchedule(name: string): Promise<Schemas["ScheduleView"]> {
    const path = ["schedules", name, "resume"];
    return this.connection.send({ method: "POST", path, body: {} });
  }

  /** Starts a run of a schedule now, subject to its overlap policy. */
  async triggerSchedule(
    name: string,
    key = `ts-${randomUUID()}`,
  ): Promise<Schemas["ScheduledRun"]> {
    const path = ["schedules", name, "trigger"];
    return this.connection.send({ method: "POST", path, body: {}, key });
  }

  /** Starts the runs from `from` until before `to`, which defaults to now. Idempotent. */
  async backfillSchedule(
    name: string,
    range: { from: Date | string; to?: Date | string },
  ): Promise<Schemas["ScheduledRun"][]> {
    const path = ["schedules", name, "backfill"];
    const response: Schemas["BackfillResponse"] = await this.connection.send({
      method: "POST",
      path,
      body: range,
    });
    return response.runs;
  }

  /** Deletes a schedule, and returns whether it existed. */
  async deleteSchedule(name: string): Promise<boolean> {
    const path = ["schedules", name];
    const response: Schemas["DeleteResponse"] = await this.connection.send({
      method: "DELETE",
      path,
    });
    return response.deleted;
  }

  /**
   * Creates or replaces a trigger, which starts or signals a task for each matching event. All
   * trigger methods require the admin role.
   */
  async applyTrigger(name: string, definition: TriggerDefinition): Promise<Schemas["TriggerView"]> {
    const path = ["triggers", name];
    return this.connection.send({ method: "PUT", path, body: definition });
  }

  /** Lists the event triggers. */
  async triggers(): Promise<Schemas["TriggerView"][]> {
    const path = ["triggers"];
    const response: Schemas["TriggerList"] = await this.connection.send({ method: "GET", path });
    return response.triggers;
  }

  /** Deletes a trigger, and returns whether it existed. */
  async deleteTrigger(name: string): Promise<boolean> {
    const path = ["triggers", name];
    const response: Schemas["DeleteResponse"] = await this.connection.send({
      method: "DELETE",
      path,
    });
    return response.deleted;
  }

  /**
   * Sends task events to a URL. The signing `secret` is returned only once.
   *
   * `events` selects their types. All webhook methods require the admin role.
   */
  async addWebhook(
    name: string,
    url: string,
    options: Omit<Schemas["AddWebhookRequest"], "name" | "url"> = {},
  ): Promise<Schemas["AddWebhookResponse"]> {
    const path = ["webhooks"];
    return this.connection.send({
      method: "POST",
      path,
      body: { ...options, name, url },
      idempotent: false,
    });
  }

  /** Lists the outgoing webhooks. */
  async webhooks(): Promise<Schemas["WebhookView"][]> {
    const path = ["webhooks"];
    const response: Schemas["WebhookList"] = await this.connection.send({ method: "GET", path });
    return response.webhooks;
  }

  /** Enables a disabled webhook for future events. */
  async enableWebhook(name: string): Promise<Schemas["WebhookView"]> {
    const path = ["webhooks", name, "enable"];
    return this.connection.send({ method: "POST", path, body: {} });
  }

  /** Replaces a webhook's secret. For `overlap_ms`, requests are signed with both. */
  async rotateWebhook(
    name: string,
    options: Schemas["RotateWebhookRequest"] = {},
  ): Promise<Schemas["AddWebhookResponse"]> {
    const path = ["webhooks", name, "rotate"];
    return this.connection.send({ method: "POST", path, body: options, idempotent: false });
  }

  /** Removes a webhook with its undelivered events, and returns whether it existed. */
  async removeWebhook(name: string): Promise<boolean> {
    const path = ["webhooks", name];
    const response: Schemas["RemoveWebhookResponse"] = await this.connection.send({
      method: "DELETE",
      path,
    });
    return response.removed;
  }
}
