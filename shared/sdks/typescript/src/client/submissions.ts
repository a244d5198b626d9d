// Combines concurrent submissions into batch requests.

import { Snapshot } from "../codec.js";
import { ApiError, Unreachable } from "../errors.js";
import { type FunctionPlan, type Plan, submissionKey } from "../plan.js";
import { activeTraceparent } from "../tracing.js";
import type { Http } from "../transport/http.js";
import { backoffMs } from "../transport/retry.js";
import type { Schemas } from "../types.js";
import { refuseInTask } from "./outside-tasks.js";

/** The API's limit on tasks per batch. */
const BATCH_TASKS_MAX = 1000;
/** Keeps a batch below the 1 MiB that proxies commonly accept. A larger plan is sent alone. */
const BATCH_CHARS_MAX = 900_000;
/** While this many requests are in flight, new submissions accumulate for the next one. */
const REQUESTS_MAX = 2;

interface Submission {
  item: { plan: Snapshot; idempotency_key: Snapshot | undefined; traceparent: string | undefined };
  retries: number;
  deadline: number;
  resolve(submitted: Schemas["Submitted"]): void;
  reject(error: unknown): void;
}

export class Submissions {
  private readonly queue: Submission[] = [];
  private requests = 0;
  private isScheduled = false;

  constructor(
    private readonly http: Http,
    private readonly patienceMs: number,
  ) {}

  submit(plan: Plan | FunctionPlan, key: string | undefined): Promise<Schemas["Submitted"]> {
    return new Promise((resolve, reject) => {
      refuseInTask();
      const chosen = submissionKey(plan, key);
      const item = {
        plan: new Snapshot(plan, "plan"),
        idempotency_key: chosen ? new Snapshot(chosen, "key") : undefined,
        traceparent: activeTraceparent(),
      };
      const deadline = performance.now() + this.patienceMs;
      this.enqueue({ item, retries: 0, deadline, resolve, reject });
    });
  }

  private enqueue(submission: Submission): void {
    this.queue.push(submission);
    if (this.isScheduled) return;
    this.isScheduled = true;
    setImmediate(() => {
      this.isScheduled = false;
      this.flush();
    });
  }

  private flush(): void {
    while (this.queue.length > 0 && this.requests < REQUESTS_MAX) {
      let chars = 0;
      const end = this.queue.findIndex(({ item }, index) => {
        chars += item.plan.json.length;
        return index === BATCH_TASKS_MAX || (index > 0 && chars > BATCH_CHARS_MAX);
      });
      this.requests++;
      void this.send(this.queue.splice(0, end < 0 ? this.queue.length : end)).then(() => {
        this.requests--;
        this.flush();
      });
    }
  }

  private async send(batch: Submission[]): Promise<void> {
    const body = { tasks: batch.map(({ item }) => item) };
    const patienceMs = Math.max(...batch.map(({ deadline }) => deadline)) - performance.now();
    try {
      const call = { method: "POST", path: "/v1/tasks/batch", message: "submit", body } as const;
      const { results } = await this.http.send<Schemas["BatchResponse"]>(call, patienceMs);
      for (const [index, submission] of batch.entries()) this.settle(submission, results[index]);
    } catch (error) {
      const isContent = error instanceof ApiError && [400, 413, 422].includes(error.status);
      if (isContent && batch.length > 1) {
        // One item, or the combined size, must not fail unrelated calls.
        await this.send(batch.splice(0, batch.length >> 1));
        await this.send(batch);
      } else for (const { reject } of batch) reject(error);
    }
  }

  private settle(submission: Submission, result: Schemas["BatchResult"] | undefined): void {
    if (!result) throw new Unreachable("the response to a batch is incomplete");
    if ("submitted" in result) {
      submission.resolve(result.submitted);
      return;
    }
    const error = ApiError.of(result.problem.status, result.problem);
    const delay = backoffMs(submission.retries++, error);
    if (!error.passes || performance.now() + delay > submission.deadline) submission.reject(error);
    else setTimeout(() => this.enqueue(submission), delay);
  }
}
