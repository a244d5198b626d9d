// Records what one call of a closure, method or tool changes in its task's own data.
//
// The changes are stored with the call's outcome, and made when that reaches the task. So the first
// run and every replay see the same data.

import { markNotSent } from "../../worker/outcome.js";
import type { Call } from "../call.js";
import { isMisuse, misuse } from "../context.js";
import type { TaskDefinition } from "../definitions.js";
import type { Execution } from "../execution.js";
import type { JournalEntry } from "../protocol.js";
import { SINCE } from "../versions.js";
import { Classes } from "./classes.js";
import { Unrecordable } from "./graph.js";
import { describePath, type Path, pathReader } from "./inventory.js";
import { applyEdit, entriesOf, isObject } from "./kinds.js";
import { type OldNames, openCells } from "./old-journals.js";
import { claim, isUnrecorded } from "./ownership.js";
import { baseOf, hidden, type Patch, readPatch, revealed, writePatch } from "./patch.js";
import { Reach, type Subject, type Variable } from "./reach.js";
import { changedTogether, notSeparable, RETURN_ADVICE, Watch } from "./tracker.js";

/**
 * By task, and by call and name, the variables to which a step has assigned: the one of the last
 * run, or `null` once two runs have been seen to share it.
 */
const assigned = new WeakMap<TaskDefinition, Map<string, Variable | null>>();

export interface RecordingOptions {
  readonly classes?: Classes;
  readonly oldNames?: OldNames | undefined;
  /** A guarded tool works on a copy of its context, so no other tool may use that meanwhile. */
  readonly kind?: "tool" | "guarded tool";
}

export class Recording {
  /** Set from an attempt's claim until its code first waits, which shows whether it has changes. */
  private isStarting = false;
  private call: Call | undefined;
  private watch: Watch | undefined;
  private footprint: { reach: Reach; objects: ReadonlySet<object> } | undefined;
  private readonly classes: Classes;

  constructor(
    private readonly execution: Execution,
    private readonly subject: Subject,
    private readonly options: RecordingOptions = {},
  ) {
    this.classes = options.classes ?? new Classes();
  }

  /** Whether the call can reach any of the task's data. Throws if that cannot be read. */
  get hasData(): boolean {
    return this.objects.size > 0;
  }

  /** The names at which the paths of its changes start. */
  get variables(): string[] {
    return [...this.reach().roots.keys()];
  }

  /** What it could reach when this was first asked, which only decides who runs beside it. */
  private get objects(): ReadonlySet<object> {
    if (this.footprint) return this.footprint.objects;
    const reach = this.reach();
    this.footprint = { reach, objects: new Set(reach.inventory().contents.keys()) };
    return this.footprint.objects;
  }

  /** A call that has changed data has it to itself, so that a crash cannot repeat half a change. */
  mayStart(id: string, active: Recording[], starting: Recording[]): boolean {
    const { execution, subject, options } = this;
    if (execution.data.absorbed.has(id)) execution.fail(notSeparable(subject.label, id));
    const { objects } = this;
    const isExclusive = ({ options: other }: Recording) =>
      options.kind && other.kind && [options.kind, other.kind].includes("guarded tool");
    const rivals = [...starting, ...active.filter((it) => it.isStarting || isExclusive(it))];
    const isTaken = rivals.some((it) => !it.objects.isDisjointFrom(objects));
    return !isTaken && !execution.data.hasChanged(objects) && !execution.data.absorbed.has(id);
  }

  onClaimed(call: Call): void {
    this.call = call;
    this.isStarting = true;
    this.watch = undefined;
  }

  /** Runs the application's function. Get its `finisher` at once. */
  start<T>(run: () => T): T {
    const { execution, subject } = this;
    try {
      const reach = this.footprint?.reach ?? this.reach();
      this.watch = new Watch(this.call?.id ?? "", subject.label, reach);
    } catch (error) {
      throw markNotSent(error);
    }
    try {
      return execution.data.start(this.watch, run);
    } finally {
      this.isStarting = false;
      if (this.watch.objects.size > 0) execution.onProgress();
    }
  }

  /** Returns a function that ends the current attempt, and returns the changes to store. */
  finisher(): () => Promise<Patch | undefined> {
    const { watch } = this;
    return async () => watch && this.finish(watch);
  }

  onAttemptEnded(): void {
    this.isStarting = false;
    if (this.watch) this.execution.data.onReported(this.watch);
  }

  /** Makes the stored changes of a call. Returns false if the code must not continue. */
  apply({ step, other_build }: JournalEntry, stored: Patch | undefined): boolean {
    const { execution, subject } = this;
    const { data } = execution;
    const patch = revealed(stored ?? {});
    const base = patch.after?.find((it) => !data.applied.has(it));
    data.applied.add(step);
    for (const other of patch.alongside ?? []) data.absorbed.set(other, step);
    try {
      if (base) throw misuse(buildsOn(subject.label, base));
      if (patch.lost) throw misuse(assignsTo(subject.label, patch.lost));
      const isRestored =
        !(patch.edits || patch.reassigned) || this.restore(step, patch, !other_build);
      if (stored && isRestored) data.deliver(step);
      return isRestored;
    } catch (error) {
      const isMissing = error instanceof Unrecordable;
      const reason = isMissing ? this.refusal("the task's data", error.message) : (error as Error);
      const isChangedCode = other_build || execution.runtime < SINCE.ownData;
      if (isMissing && isChangedCode) execution.reportMismatch(step, reason);
      else execution.fail(reason);
      return false;
    }
  }

  /** Returns a function that lists the values along a stored path. */
  pathReader({ roots } = this.reach()): (path: Path) => unknown[] {
    const read = pathReader(roots);
    return (path) => {
      const outer = roots.has(path[0] as string) ? undefined : this.options.oldNames?.root(path[0]);
      return (outer ? pathReader(new Map([[path[0], outer]])) : read)(path);
    };
  }

  private reach(): Reach {
    return reachOf(this.execution, this.subject);
  }

  private async finish(watch: Watch): Promise<Patch | undefined> {
    const { data, isSensitive } = this.execution;
    await data.finish(watch);
    const patch = watch.changes.length > 0 ? this.store(watch) : {};
    const { changes, call } = watch;
    const touches = ({ changes: others }: Watch) =>
      others.some(({ object }) => changes.some((it) => it.object === object));
    const earlier = data.ended.slice(0, data.ended.indexOf(watch)).filter(touches);
    const writers = changes.flatMap(({ object }) => data.writers.get(object) ?? []);
    const absorber = data.ended.find((it) => it.call === data.absorbed.get(call));
    const after = new Set([
      ...writers.filter(({ turn }) => turn > (this.call?.turn ?? 0)).map((it) => it.call),
      ...earlier.map((it) => it.call),
      ...[data.absorbed.get(call) ?? []].flat(),
    ]);
    const alongside = new Set(changes.flatMap(({ suspects }) => suspects.map((it) => it.call)));
    alongside.delete(call);
    for (const other of alongside) data.absorbed.set(other, call);
    const reassigned = this.noteAssignments(watch);
    for (const [field, names] of Object.entries({ after, alongside, reassigned })) {
      if (names.size > 0) Object.assign(patch, { [field]: [...names] });
    }
    // The journal must have them in this order.
    for (const it of [...earlier, absorber]) await it?.report.promise;
    if (Object.keys(patch).length === 0 && changes.length === 0) return undefined;
    return isSensitive || this.call?.spec.step.sensitive ? hidden(patch) : patch;
  }

  private store(watch: Watch): Patch {
    const { data } = this.execution;
    const { patch, readCopies } = writePatch(data.inventoryBefore(watch), this.classes);
    if (patch.nodes && !patch.edits?.some((it) => it.refused)) {
      data.useCopies(watch, () => readCopies(pathReader(watch.reach.roots)));
    }
    return patch;
  }

  private noteAssignments({ reassigned }: Watch): Set<string> {
    const known = assigned.getOrInsertComputed(this.execution.definition, () => new Map());
    const own = [...reassigned].filter((it) => known.get(this.keyOf(it.name)) !== null);
    for (const variable of own) known.set(this.keyOf(variable.name), variable);
    return new Set(own.map(({ name }) => name));
  }

  private keyOf(variable: string): string {
    return `${this.subject.label} ${variable}`;
  }

  private restore(step: string, patch: Patch, isSameCode: boolean): boolean {
    const { execution } = this;
    const reach = this.reach();
    const { data } = execution;
    const isOwn = (it: unknown) => !isObject(it) || (!isUnrecorded(it) && claim(it, data.run));
    // The same code lacks a name only if that has turned out to be shared.
    const mayLack = isSameCode && reach.hasMetShared && execution.runtime >= SINCE.ownData;
    const reached = (patch.edits ?? []).filter(
      ({ at }) => !mayLack || reach.roots.has(at[0] as string),
    );
    const read = this.pathReader(reach);
    const edits = readPatch({ ...patch, edits: reached }, read, this.classes, isOwn);
    const refused = edits.find((it) => it.refused);
    // Earlier versions also listed the variables that nothing reads.
    const isListed = this.call || execution.runtime >= SINCE.ownData || execution.replayedFor.size;
    const names = isListed ? patch.reassigned : [];
    const isReached = (name: string) => !mayLack || reach.variables.some((it) => it.name === name);
    const variable = names?.find((name) => isReached(name) && !this.isSharedVariable(name, reach));
    const refusal = refused
      ? this.refusal(describePath(refused.at), refused.refused as string)
      : variable && misuse(assignsTo(this.subject.label, variable));
    // Whatever a second run shares with the first is not the task's own. If the code has been here
    // before, that is how it got past.
    const reason = `data of ${step}`;
    if (refusal && (!execution.isReplaying || execution.replayedFor.has(reason))) {
      if (execution.replayOnce(reason)) return false;
      throw refusal;
    }
    const own = data.ended.find(({ call }) => call === step)?.changes;
    if (own && edits.some(({ object }) => !own.some((it) => it.object === object))) {
      throw changedTogether(this.subject.label);
    }
    // Applied to data that a deployment has changed, an edit gives what no build computes.
    const changed = (own || isSameCode ? [] : edits).find(
      ({ object, edit, was }) => was && was !== baseOf(entriesOf(object), edit),
    );
    if (changed) {
      const text = `this call changed ${describePath(changed.at)}, which now starts with other values`;
      execution.reportMismatch(step, Object.assign(new Error(text), { name: "ChangedData" }));
      return false;
    }
    for (const { object } of edits) data.writers.set(object, { call: step, turn: execution.turns });
    if (!own) for (const { object, edit } of edits) applyEdit(object, edit);
    return true;
  }

  /** In a replay, a variable that the task has declared would still have its old value. */
  private isSharedVariable(name: string, { variables }: Reach): boolean {
    const known = assigned.get(this.execution.definition);
    const earlier = known?.get(this.keyOf(name));
    if (!earlier || this.call) return earlier === null;
    const isShared = variables.some(
      (it) => it.name === name && Object.is(it.read(), earlier.read()),
    );
    if (isShared) known?.set(this.keyOf(name), null);
    return isShared;
  }

  private refusal(place: string, reason: string): Error {
    return misuse(
      `${this.subject.label} changed ${place}, which a replay cannot restore: it ${reason}. ` +
        `${RETURN_ADVICE}, or wrap the object in unrecorded() if its changes may be lost`,
    );
  }
}

/** Call it while a task wraps a tool. */
export function prepareTool(execution: Execution, subject: Subject): void {
  if (execution.runtime >= SINCE.ownData) return;
  try {
    execution.data.cells.push(...openCells(reachOf(execution, subject)));
  } catch (error) {
    // A tool that cannot be read is refused only if it has to run.
    if (!isMisuse(error)) throw error;
  }
}

function reachOf({ definition, data }: Execution, subject: Subject): Reach {
  return new Reach(subject, definition.contract?.body, data.run, data.cells);
}

function assignsTo(label: string, name: string): string {
  return (
    `${label} assigned to the variable \`${name}\`, which a replay cannot restore. ` +
    `${RETURN_ADVICE}, or keep it in a field of an object, such as \`state.${name}\``
  );
}

function buildsOn(label: string, call: string): string {
  return (
    `the changes of ${label} to the task's data build on those of ${call}, which was rewound or ` +
    "runs again; rewind to before both calls"
  );
}
