// Applies the schedules that tasks declare with `cron`.

import { ApiError } from "../errors.js";
import { type TaskDefinition, taskInput } from "../functions/definitions.js";
import type { Http } from "../transport/http.js";

const FORBIDDEN_ADVICE =
  "`cron` needs a token with the `submit` permission, such as one with the roles `worker` and `publisher`";

export class DeclaredSchedules {
  /** Set for the worker of an `App`. Another worker may have only some of an app's tasks. */
  app: { name: string | undefined } | undefined;
  private readonly names = new Set<string>();
  private readonly pending = new Map<string, { task: TaskDefinition; http: Http }>();

  /** The fields of the announcement. The server deletes the app's other declared schedules. */
  get announced(): object {
    return this.app ? { app: this.app.name, schedules: [...this.names] } : {};
  }

  /** The schedule runs with the permissions of the token of `http`. */
  add(task: TaskDefinition, http: Http): void {
    const name = this.app?.name ? `${this.app.name}.${task.name}` : task.name;
    this.names.add(name);
    this.pending.set(name, { task, http });
  }

  /** Applies each schedule only once, so that a reconnection cannot undo a newer deployment. */
  async apply(build: string, signal: AbortSignal): Promise<void> {
    for (const [name, { task, http }] of this.pending) {
      const { queue = "default" } = task.options;
      const owner = this.app && { declared: true, app: this.app.name, queue, build };
      const input = task.schedule?.input && taskInput(task.name, task.schedule.input);
      const body = { ...task.schedule, input, function: task.name, ...owner };
      await http.once({ method: "PUT", path: ["schedules", name], body }, signal).catch((error) => {
        throw error instanceof ApiError && !error.passes ? rejection(task.name, error) : error;
      });
      this.pending.delete(name);
    }
  }
}

function rejection(name: string, { status, type, errors, message }: ApiError): ApiError {
  const advice = status === 403 ? `; ${FORBIDDEN_ADVICE}` : "";
  const detail = `cannot apply the schedule of task ${name}: ${message.split("\n")[0]}${advice}`;
  return new ApiError(status, { type: `/${type}`, detail, errors });
}
