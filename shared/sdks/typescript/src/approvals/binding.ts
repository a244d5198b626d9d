// Describes what an inline call will run with, so that an approval covers it.

import { NotSent } from "../errors.js";
import type { TaskDefinition } from "../functions/definitions.js";
import type { Binds } from "../functions/protocol.js";
import type { Handler } from "../handler.js";
import type { Step } from "../plan.js";
import type { Attempt } from "../worker/attempt.js";
import { markNotSent } from "../worker/outcome.js";
import { digest, shortened } from "./data.js";
import { parameterDefaults } from "./defaults.js";
import { contentOf, type Read, Reads, type Subject } from "./reads.js";

export interface Bound extends Subject {
  /** The arguments of a method or tool. Like a named step's, its code may change. */
  args?: unknown[];
}

/** Returns the fields of an inline call's spec that bind it, if it may need an approval. */
export function bind(
  step: Partial<Step>,
  body: Handler,
  bound: Bound,
  task: TaskDefinition | undefined,
): { body: Handler; binding?: Binding } {
  // A caller's lease, which workers cannot see, can require an approval for any effect.
  if (!step.approval && !step.effect) return { body };
  const binding = new Binding({ ...bound, task: task?.contract?.body });
  const checked: Handler = (input, attempt) => {
    // A tool's `needsApproval` may have removed the approval by now.
    if (isApproved(step, task, attempt)) binding.checkUnchanged();
    return body(input, attempt);
  };
  return { body: checked, binding };
}

/** An older server's claim does not tell of an approval, so the definitions count too. */
export function isApproved(
  step: Partial<Step>,
  task: TaskDefinition | undefined,
  attempt: Attempt,
): boolean {
  const leased: unknown[] = [task?.options.lease?.approve ?? []].flat();
  const effect = step.effect as { class?: string } | undefined;
  return attempt.approved || Boolean(step.approval) || leased.includes(effect?.class);
}

export class Binding {
  private sent: Binds | undefined;
  private values = new Map<string, Read>();
  /** What the last attempt has left in the variables that the code changes, such as a counter. */
  private left = new Map<string, string | undefined>();

  constructor(private readonly bound: Bound) {}

  /** Returns the `binds` to send. */
  current(): Binds {
    const { binds, values } = this.read();
    [this.sent, this.values] = [binds, values];
    return binds;
  }

  hasChanged(): boolean {
    return JSON.stringify(this.read().binds) !== JSON.stringify(this.sent);
  }

  /** Returns the values as they are now, for comparison. */
  snapshot(): string {
    return JSON.stringify(
      [...new Reads(this.bound).values].map(([name, it]) => [name, textOf(it)]),
    );
  }

  /** Other code can run between the request that starts the call and its response. */
  checkUnchanged(): void {
    if (!this.hasChanged()) return;
    const message = "a captured value changed just before the call, so it needs a new approval";
    throw markNotSent(new NotSent(message));
  }

  /** What the approved code has changed itself needs no new approval. */
  attemptEnded(): void {
    const { values } = new Reads(this.bound);
    const changed = [...this.values, ...values].filter(([, read]) => read.isChanged);
    this.left = new Map(changed.map(([name]) => [name, textOf(values.get(name))]));
  }

  private read(): { binds: Binds; values: Map<string, Read> } {
    const { closure, args } = this.bound;
    const { values, sources } = new Reads(this.bound);
    for (const [name, left] of this.left) {
      if (textOf(values.get(name)) !== left) continue;
      const approved = this.values.get(name);
      if (approved) values.set(name, approved);
      else values.delete(name);
    }
    const reads = [...values].sort(([one], [other]) => (one < other ? -1 : 1));
    const shown = reads.map(([name, read]): [string, unknown] => [name, read.shown]);
    if (args) shown.unshift(...parameterDefaults(closure, args));
    const tokens = args ? [] : [...sources].map((source) => source.tokens);
    const hidden = reads.flatMap(([, read]) => read.hidden);
    const code = digest(JSON.stringify([tokens, hidden]));
    return { binds: shown.length > 0 ? { captured: shortened(shown), code } : { code }, values };
  }
}

function textOf(read: Read | undefined): string | undefined {
  return read && contentOf(read);
}
