// Applies the schedules that tasks declare with `cron`.

import { ApiError } from "../errors.js";
import type { ScheduleOptions } from "../flow.js";
import type { Http } from "../transport/http.js";

const ADVICE: Record<number, string> = {
  403: "`cron` needs a token with the `submit` permission, such as one with the roles `worker` and `publisher`",
  404: "upgrade the server to a version with schedules",
};

export class DeclaredSchedules {
  private readonly pending = new Map<string, { options: ScheduleOptions; http: Http }>();

  /** The schedule runs with the permissions of the token of `http`. */
  add(name: string, options: ScheduleOptions, http: Http): void {
    this.pending.set(name, { options, http });
  }

  /** Applies each schedule only once, so that a reconnection cannot undo a newer deployment. */
  async apply(signal: AbortSignal): Promise<void> {
    for (const [name, { options, http }] of this.pending) {
      const body = { ...options, function: name };
      await http.once({ method: "PUT", path: ["schedules", name], body }, signal).catch((error) => {
        throw error instanceof ApiError && !error.passes ? rejection(name, error) : error;
      });
      this.pending.delete(name);
    }
  }
}

function rejection(name: string, { status, type, errors, message }: ApiError): ApiError {
  const advice = ADVICE[status] ? `; ${ADVICE[status]}` : "";
  const detail = `cannot apply the schedule of task ${name}: ${message.split("\n")[0]}${advice}`;
  return new ApiError(status, { type: `/${type}`, detail, errors });
}
