// The calls that need no worker: values, timers, signals, input requests and child tasks.

import { fingerprint } from "../functions/identity.js";
import type { TurnKind } from "../functions/protocol.js";
import { durationMs } from "../values/duration.js";
import { unpack } from "../values/unpack.js";
import type { TaskPlan } from "./options.js";
import { After, undelayed } from "./scenario.js";
import type { Simulation } from "./simulation.js";
import { Step } from "./steps.js";

const CALLBACK_SIGNAL = "standfast.callback";
const NOW = fingerprint("value:now", null);
const RANDOM = [fingerprint("value:random", null), fingerprint("value:uuid", null)];

class Value extends Step {
  begin(): void {
    const { values, clock } = this.world;
    const { args, checkpoint, fingerprint = "" } = this.fields;
    const key = `${this.task.id}/${this.id}`;
    if (checkpoint) this.task.checkpoint(checkpoint, this.fields.next_action);
    if (RANDOM.includes(fingerprint) && !values.has(key)) values.set(key, args);
    this.succeed(fingerprint === NOW ? new Date(clock.now) : (values.get(key) ?? args));
  }
}

class Publication extends Step {
  begin(): void {
    this.task.published = this.task.published.with(this.fields.args);
    this.succeed();
  }
}

class CallbackUrl extends Step {
  begin(): void {
    const { world } = this;
    const key = `${this.task.id}/${this.id}`;
    for (const post of world.take("callbacks", "callbacks")) {
      const at = world.clock.now + (post instanceof After ? post.ms : 0);
      world.posts.set(key, { at, body: undelayed(post) });
    }
    const path = `/v1/callbacks/${key}`;
    this.succeed({
      path,
      url: `https://standfast.invalid${path}`,
      signal: { name: CALLBACK_SIGNAL, key },
    });
  }
}

class TurnValue extends Step {
  begin(): void {
    const { turn, clock, startedAt } = this.world;
    if (!turn) throw new TypeError("a conversation cannot be run like a task; use runTurn()");
    // A stopped turn takes no more messages.
    const elapsedMs = this.group === "main" ? clock.now - startedAt : -Infinity;
    this.succeed(turn.answer(this.fields.kind as TurnKind, this.fields.args, elapsedMs));
  }
}

class Sleep extends Step {
  begin(): void {
    const { until, for: duration } = this.fields.with ?? {};
    const ms = until ? Date.parse(until) - this.world.clock.now : durationMs(duration);
    this.after(ms, () => this.succeed());
  }
}

class SignalWait extends Step {
  begin(): void {
    const request = this.fields.with ?? {};
    this.ask(request, [], () => {});
    if (request.name === CALLBACK_SIGNAL) {
      const { posts, clock } = this.world;
      const post = posts.get((this.fields.args as { key: string }).key);
      if (post) this.after(Math.max(0, post.at - clock.now), () => this.succeed(post.body));
      return;
    }
    this.task.signalNames.set(this.id, request.name ?? "");
    this.world.awaitSignal(request.name ?? "", this);
  }
}

class InputRequest extends Step {
  begin(): void {
    this.ask(this.fields.with ?? {}, this.world.take("inputs", "inputs"), (it) => this.succeed(it));
  }
}

export class ChildCall extends Step {
  private child: Simulation | undefined;

  begin(): void {
    const { world } = this;
    const plan = this.fields.with?.plan as TaskPlan;
    const { input } = this.fields.args as { input: unknown };
    const task = `${this.task.id}-${this.id}`;
    world.called.set(this.id, plan.function);
    if (this.fields.join === "none") {
      const { kind, seen = 0, unread = [] } = this.fields;
      if (kind === "continue") this.task.continuation = { plan, input, seen, unread };
      else world.record.started.push({ name: plan.function, input: unpack(input, "input") });
      this.succeed({ results: [{ task }] });
    } else this.child = this.task.startChild(task, plan, input, (child) => this.ended(child));
  }

  /** Abandons its task if that has made a call which its function now makes itself. */
  overtake(target: string, args: unknown): void {
    if (this.child?.failedEffects.hasMade(target, args)) this.abandon();
  }

  override abandon(): void {
    this.child?.failedEffects.discardInParent(false);
  }

  override abort(): void {
    super.abort();
    this.child?.failedEffects.discardInParent(true);
    this.child?.stop("cancelled", "its parent cancelled it", this.task.mustUndo);
  }

  private ended({ id: task, status, output, reason, error }: Simulation): void {
    if (this.isOver) return;
    if (status === "completed") {
      this.task.lease.charge({ idle_steps: 1 });
      this.succeed({ results: [{ task, status, output }] });
      return;
    }
    const how = status === "failed" ? "failed" : "was cancelled";
    const message = `task ${task}, 1 of 1, ${how}: ${reason}`;
    this.settle({ status: "failed", class: "permanent", message, error });
  }
}

/** The recorded values, by the kind of their call. */
export const VALUES = new Map<string | undefined, typeof Sleep>([
  ["value", Value],
  ["publish", Publication],
  ["callback", CallbackUrl],
  ["state", TurnValue],
  ["messages", TurnValue],
  ["save", TurnValue],
]);

export const WAITS = new Map<string, typeof Sleep>([
  ["timer", Sleep],
  ["signal", SignalWait],
  ["input", InputRequest],
  ["task", ChildCall],
]);
