// The states that the steps of a simulated task pass through: approval, attempts and retries.

import { copy } from "../codec.js";
import type { JournalEntry } from "../functions/protocol.js";
import { durationMs } from "../values/duration.js";
import type { Cost } from "../worker/costs.js";
import { type Failure, failed, type Outcome } from "../worker/outcome.js";
import type { Activity, Timer } from "./clock.js";
import { Condition } from "./completion.js";
import { blocked } from "./errors.js";
import { Demand } from "./flow.js";
import { Meter, type Reservation } from "./lease.js";
import { checkFields, type Request, type StepFields } from "./options.js";
import { After, type Approval } from "./scenario.js";
import type { Simulation } from "./simulation.js";
import type { World } from "./world.js";

/** The server's defaults. */
const RETRY = { max_attempts: 3, backoff: "1s", factor: 2, max_backoff: "1m" };
const TIMEOUT = { attempt: "30m" };

export type Settlement = Omit<JournalEntry, "step" | "fingerprint">;
/** Steps that run after the task was stopped are exempt from its lease's limits. */
export type Group = "main" | "undo" | "cleanup";

export abstract class Step {
  readonly id: string;
  readonly world: World;
  /** True while a worker runs an attempt. */
  isRunning = false;
  /** True once it has settled, or its task was stopped. */
  isOver = false;
  private readonly timers: Timer[] = [];

  constructor(
    readonly task: Simulation,
    readonly fields: StepFields,
    readonly group: Group,
    private readonly onSettled: (settlement: Settlement) => void,
  ) {
    this.id = fields.id;
    this.world = task.world;
    checkFields(this.id, fields);
  }

  abstract begin(): void;

  /** Its function no longer waits for it. Only a call with side effects needs to know. */
  abandon(): void {}

  /** Its function no longer needs it. */
  cancel(): void {
    this.abort();
    this.settle({ status: "cancelled" });
  }

  /** Stops it without a result. */
  abort(): void {
    this.isOver = true;
    this.clearTimers();
  }

  succeed(output?: unknown, fields: Partial<Settlement> = {}): void {
    this.settle({ ...fields, status: "succeeded", output: copy(output, this.id) });
  }

  protected settle(settlement: Settlement): void {
    this.isOver = true;
    this.clearTimers();
    this.onSettled(settlement);
  }

  protected after(ms: number, action: () => void): void {
    this.timers.push(this.world.clock.after(ms, action));
  }

  protected clearTimers(): void {
    for (const timer of this.timers.splice(0)) timer.action = undefined;
  }

  /** Waits for the answer in `script`, if there is one, until the request expires. */
  protected ask(request: Request, script: unknown[], onAnswer: (answer: unknown) => void): void {
    // An escalation asks for a second period.
    const periods = typeof request.on_expiry === "object" ? 2 : 1;
    this.after(durationMs(request.expires) * periods, () => this.refuse({ status: "expired" }));
    for (const answer of script) {
      if (answer instanceof After) this.after(answer.ms, () => onAnswer(answer.value));
      else onAnswer(answer);
    }
  }

  /** Ends a request that was rejected or has expired. */
  protected refuse(settlement: Settlement): void {
    this.settle(settlement);
  }
}

/** A step that a worker runs: a handler or a function. */
export abstract class Attempted extends Step {
  /** The number of the current or last attempt. */
  number = 0;
  /** True while it waits for a limit or a worker, and `isReady` if only for the worker. */
  isReleased = false;
  isReady = false;
  /** Its function has returned, so it is not retried. */
  isAbandoned = false;
  protected activity: Activity | undefined;
  protected charged = 0;
  protected firstReadyAt: number | undefined;
  private held: { demand: Demand; reservation: Reservation } | undefined;

  /** Offers the ready step to a worker. */
  protected abstract dispatch(): void;

  begin(): void {
    const { id, world } = this;
    const { uses, approval } = this.fields;
    world.called.set(id, uses);
    if (!approval || !this.asks(approval)) {
      world.unasked.add(id).add(uses);
      this.makeReady();
    } else if (this.group === "main") {
      const script = world.take("approvals", id, uses);
      this.ask(approval, script, (decision) => this.decide(decision as Approval, approval));
    } else this.fail(failed("permanent", "it needs approval, but the task is ending"));
  }

  /** A condition that cannot be decided asks too. */
  private asks({ if: text }: Request): boolean {
    const names = { args: this.fields.args };
    return text === undefined || new Condition(text, names).evaluate() !== false;
  }

  makeReady(): void {
    this.clearTimers();
    this.isReleased = true;
    this.firstReadyAt ??= this.world.clock.now;
    for (const [name, ms] of Object.entries({
      queue: this.timeoutMs("queue"),
      total: this.msLeft,
    })) {
      this.after(ms, () => this.fail(failed("timeout", `the step exceeded its ${name} timeout`)));
    }
    this.offer();
  }

  protected get attemptMs(): number {
    return Math.min(this.timeoutMs("attempt"), this.msLeft);
  }

  /** The budget that the running attempt holds. */
  get reservation(): Reservation | undefined {
    return this.isRunning ? this.held?.reservation : undefined;
  }

  protected timeoutMs(name: keyof NonNullable<StepFields["timeout"]>): number {
    return durationMs({ ...TIMEOUT, ...this.fields.timeout }[name]);
  }

  /** Begins an attempt, unless a limit delays it or stops the task. */
  protected admit(budget: "reserve" | "check" | "ignore"): boolean {
    const { task, fields } = this;
    const { flow } = this.world;
    const offer = () => this.offer();
    this.isReady = false;
    const demand = new Demand(fields, task.id, task.input);
    if (flow.mustWait(demand, offer)) return false;
    let reservation: Reservation = new Map();
    if (budget !== "ignore" && this.group === "main") {
      const allowance = task.lease.allowance(fields.cost?.estimate ?? {}, this.attemptMs / 1000);
      if (allowance instanceof Meter) {
        allowance.exceed(`step \`${this.id}\` cannot start`);
        return false;
      }
      if (budget === "reserve" && allowance === "wait") {
        flow.wait(offer);
        return false;
      }
      if (budget === "reserve" && allowance !== "wait") reservation = allowance;
    }
    for (const [meter, amount] of reservation) meter.reserved += amount;
    flow.acquire(demand);
    this.held = { demand, reservation };
    this.clearTimers();
    this.isReleased = false;
    this.isRunning = true;
    this.number++;
    task.running.add(this);
    return true;
  }

  /** Ends an attempt. */
  protected release(cost: Cost, outcome?: Outcome): void {
    const { task, held } = this;
    this.isRunning = false;
    this.activity = undefined;
    this.clearTimers();
    for (const [meter, amount] of held?.reservation ?? []) meter.reserved -= amount;
    const retryAfterMs = outcome?.status === "failed" ? outcome.retry_after_ms : 0;
    if (held) this.world.flow.release(held.demand, retryAfterMs);
    task.lease.charge(cost);
    task.running.delete(this);
    task.changed();
  }

  /** Schedules the next attempt without the server's jitter, or fails the step. */
  protected retry(failure: Failure, cause: unknown): void {
    const policy = { ...RETRY, ...this.fields.retry };
    const first = durationMs(policy.backoff);
    const most = Math.max(first, durationMs(policy.max_backoff));
    const backoff = Math.min(first * policy.factor ** Math.min(this.charged++, 64), most);
    const ms = Math.max(Math.floor(backoff), failure.retry_after_ms ?? 0);
    const isLate = ms >= this.msLeft || this.elapsedMs + ms > durationMs(policy.max_elapsed);
    const isFinal = failure.class === "permanent" || this.charged >= policy.max_attempts;
    if (isLate || isFinal || this.isAbandoned) this.fail(failure, cause);
    else this.after(ms, () => this.makeReady());
  }

  /** Throws the failure in the calling code, fails a child task, or blocks the task. */
  protected fail(failure: Failure, cause?: unknown): void {
    const { id, task, group } = this;
    const { message, error } = failure;
    const settlement: Settlement = { status: "failed", class: failure.class, message, error };
    const isThrown = failure.class === "permanent" || this.fields.on_failure === "continue";
    if (group === "undo") throw blocked(`${id} failed: ${message}`, cause);
    if (isThrown || this.isAbandoned || group === "cleanup") this.settle(settlement);
    else if (task.failsOnError) {
      this.settle(settlement);
      task.fail(id, settlement);
    } else throw blocked(`${id} exhausted its retries: ${error?.stack ?? message}`, cause);
  }

  private get elapsedMs(): number {
    const { now } = this.world.clock;
    return now - (this.firstReadyAt ?? now);
  }

  private get msLeft(): number {
    return this.timeoutMs("total") - this.elapsedMs;
  }

  private decide(decision: Approval, { expires }: Request): void {
    if (decision === "expire") {
      if (expires) return;
      this.world.warn(`on a server, the approval of ${this.id} never expires; set \`expires\``);
      this.refuse({ status: "expired" });
    } else if (decision !== "approve" && "reject" in decision) {
      const { reject: note, by = "user:test" } = decision;
      const message = `rejected by ${by}: ${note}`;
      this.refuse({ status: "rejected", class: "rejected", message, note, by });
    } else {
      if (decision !== "approve") this.fields.args = copy(decision.modify, "modify");
      this.makeReady();
    }
  }

  private offer(): void {
    if (this.isOver) return;
    this.isReady = true;
    this.dispatch();
  }
}
