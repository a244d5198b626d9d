// The tasks that belong to a run: its own, their child tasks and their continuations.

import type { Calls } from "./calls.js";
import type { Namespace } from "./namespace.js";

/** `other` is a detached task, or a later turn of a conversation. */
type Role = "root" | "child" | "other";

export class Job {
  readonly roles = new Map<string, Role>();

  constructor(
    private readonly namespace: Namespace,
    private readonly calls: Calls,
  ) {}

  /** Returns the items whose tasks belong to the run. */
  async own<T extends { task: string }>(items: T[]): Promise<T[]> {
    for (const { task } of items) await this.roleOf(task);
    return items.filter(({ task }) => this.roles.get(task) !== "other");
  }

  private async roleOf(task: string): Promise<Role> {
    const role = this.roles.get(task) ?? (await this.lookUp(task));
    this.roles.set(task, role);
    return role;
  }

  private async lookUp(task: string): Promise<Role> {
    const { lineage, parent } = await this.namespace.client.get(task);
    if (lineage?.previous) return this.roleOf(lineage.previous);
    if (!parent || this.calls.get(parent.id, parent.step)?.isDetached) return "other";
    return (await this.roleOf(parent.id)) === "other" ? "other" : "child";
  }
}
