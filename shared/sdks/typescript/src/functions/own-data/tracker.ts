// Follows the changes that the running calls of one function make to its data.
//
// Calls run on the real objects, and see each other's changes. The task's own code sees a change
// only once the result that stores it has arrived, because that is when a replay makes it. So the
// other changes are reverted for each turn. Those of an attempt that stores nothing are dropped.

import { nextIteration } from "../../real-timers.js";
import { misuse } from "../context.js";
import type { Execution } from "../execution.js";
import type { Inventory } from "./inventory.js";
import {
  applyEdit,
  type Cell,
  difference,
  type Edit,
  type Entries,
  entriesOf,
  isEmpty,
  isPrivate,
} from "./kinds.js";
import { isShared } from "./ownership.js";
import type { Copies } from "./patch.js";
import type { Reach, Variable } from "./reach.js";

export interface Change {
  readonly object: object;
  readonly undo: Edit;
  readonly redo: Edit;
  /** The attempts that may have made it. */
  readonly suspects: readonly Watch[];
}

/** One attempt of a call, until its changes are delivered or undone. */
export class Watch {
  objects = new Set<object>();
  /** The changes that its result stores, once its code has ended. */
  changes: Change[] = [];
  /** By variable, its last known value, and those to which its code has assigned. */
  readonly values = new Map<Variable, unknown>();
  readonly reassigned = new Set<Variable>();
  /** Resolves when its outcome has been reported. */
  readonly report: { promise: Promise<void>; resolve(): void } = Promise.withResolvers<void>();
  isReported = false;
  /** Whether the task's own code has let it run to its end, during a turn. */
  hasEndedInTurn = false;

  constructor(
    readonly call: string,
    readonly label: string,
    readonly reach: Reach,
  ) {}
}

export class Tracker {
  /** Identifies this run of the code as the owner of its objects. */
  readonly run = Symbol();
  /** The variables that an old journal can store. */
  readonly cells: Cell[] = [];
  /** The calls whose changes the code has received. */
  readonly applied = new Set<string>();
  /** By object, the last such call, and the turn in which it came. */
  readonly writers = new WeakMap<object, { call: string; turn: number }>();
  /** By call, another whose result may store some of its changes. */
  readonly absorbed = new Map<string, string>();
  /** The attempts that have ended with changes, which the code has not received, oldest first. */
  ended: Watch[] = [];

  private readonly running = new Set<Watch>();
  private readonly contents = new WeakMap<object, Entries>();
  /** The changes that no result stores yet. */
  private open: Change[] = [];
  /** During a turn, the contents that the task's own code found in the objects of hidden changes. */
  private shown: Map<object, Entries> | undefined;

  constructor(private readonly execution: Execution) {}

  private get undelivered(): Change[] {
    return [...this.ended.flatMap(({ changes }) => changes), ...this.open];
  }

  /** Whether one of these objects has a change that the code has not received. */
  hasChanged(objects: ReadonlySet<object>): boolean {
    return this.undelivered.some(({ object }) => objects.has(object));
  }

  /** Runs an attempt's code up to its first `await`, during which nothing else can run. */
  start<T>(watch: Watch, run: () => T): T {
    this.scan();
    this.running.add(watch);
    this.survey(watch);
    this.readVariables(watch);
    try {
      return run();
    } finally {
      this.scan(watch);
    }
  }

  /** Takes the changes of an attempt whose code has ended. */
  async finish(watch: Watch): Promise<void> {
    watch.hasEndedInTurn = this.shown !== undefined;
    if (watch.hasEndedInTurn) await nextIteration();
    this.scan();
    this.running.delete(watch);
    if (watch.isReported || !this.open.some(({ suspects }) => suspects.includes(watch))) return;
    // A change to one of its objects may build on any earlier one.
    const isOwn = (it: Change) => it.suspects.includes(watch) || watch.objects.has(it.object);
    watch.changes = this.open.filter(isOwn);
    this.open = this.open.filter((it) => !isOwn(it));
    this.ended.push(watch);
  }

  /** Lists the objects of an ended attempt as they were before its changes. */
  inventoryBefore({ changes, reach }: Watch): Inventory {
    undo(changes);
    const inventory = reach.inventory();
    redo(changes);
    for (const { object, undo } of changes.toReversed()) {
      const privates = undo.set.filter(([key]) => isPrivate(object, key));
      for (const [key, value] of privates) inventory.contents.get(object)?.set(key, value);
    }
    return inventory;
  }

  /**
   * Replaces the objects that an ended attempt has added with the copies that a replay gets, because
   * a module may hold them too. They stay if a running call can have a reference to them.
   */
  useCopies(watch: Watch, read: () => Copies): void {
    const { changes } = watch;
    const isInUse = (it: Watch) => changes.some(({ object }) => it.objects.has(object));
    if (this.running.values().some(isInUse)) return;
    undo(changes);
    const copies = read();
    const copy = (value: unknown) => copies.get(value) ?? value;
    const copied = ({ drop, set }: Edit): Edit => ({
      drop: drop.map(copy),
      set: set.map(([key, value]) => [copy(key), copy(value)]),
    });
    watch.changes = changes
      .filter(({ object }) => !copies.has(object))
      .map((it) => ({ ...it, undo: copied(it.undo), redo: copied(it.redo) }));
    redo([...changes.filter(({ object }) => copies.has(object)), ...watch.changes]);
  }

  /** Notes the end of an attempt. Its code may still be running, as after a timeout. */
  onReported(watch: Watch): void {
    if (this.running.has(watch)) {
      this.scan();
      watch.changes = this.open.filter(({ suspects }) => suspects.includes(watch));
      this.open = this.open.filter((it) => !watch.changes.includes(it));
      this.checkSeparable(watch, this.open);
      if (watch.changes.length > 0) this.ended.push(watch);
    }
    watch.isReported = true;
    watch.report.resolve();
  }

  /** Whether an attempt's changes will never be stored. Ask when all entries have been delivered. */
  get hasUnstored(): boolean {
    return this.ended.some(({ isReported }) => isReported);
  }

  /** Undoes those changes in place, for code that cannot be replayed because a step is running. */
  dropUnstored(): void {
    const watch = this.ended.findLast(({ isReported }) => isReported);
    if (!watch) return;
    this.scan();
    const later = this.undelivered.slice(
      this.undelivered.indexOf(watch.changes.at(-1) as Change) + 1,
    );
    this.ended = this.ended.filter((it) => it !== watch);
    this.checkSeparable(watch, later);
    undo(watch.changes);
    this.compare();
    this.dropUnstored();
  }

  /** In a turn, makes the changes of a call's own attempt again, if this process has run it. */
  deliver(call: string): void {
    const watch = this.ended.find((it) => it.call === call);
    if (!watch) return;
    this.ended = this.ended.filter((it) => it !== watch);
    if (!this.checkUndisturbed(watch.changes)) return;
    redo(watch.changes);
    for (const { object } of watch.changes) this.shown?.set(object, entriesOf(object));
  }

  beforeTurn(): void {
    if (this.running.size + this.ended.length === 0) return;
    this.scan();
    const changes = this.undelivered;
    undo(changes);
    this.shown = new Map(changes.map(({ object }) => [object, entriesOf(object)]));
  }

  afterTurn(): void {
    if (!this.shown) return;
    const changes = this.undelivered;
    if (this.checkUndisturbed(changes)) redo(changes);
    this.shown = undefined;
    const made = this.compare();
    this.resurvey(made);
    for (const watch of this.running) {
      const isUnclear = watch.hasEndedInTurn && made.some((it) => watch.objects.has(it.object));
      if (isUnclear) this.execution.fail(changedTogether(watch.label));
      this.readVariables(watch);
    }
  }

  /** Notes what has changed since the last look. `only` is known to be the cause. */
  private scan(only?: Watch): void {
    const changes = this.compare();
    for (const change of changes) {
      const suspects = only
        ? [only]
        : [...this.running].filter((it) => it.objects.has(change.object));
      const late = suspects.find(({ isReported }) => isReported);
      if (late) this.execution.fail(changedTooLate(late));
      this.open.push({ ...change, suspects });
    }
    this.resurvey(changes);
    for (const watch of only ? [only] : this.running) {
      for (const [variable, value] of watch.values) {
        if (!Object.is(variable.read(), value)) watch.reassigned.add(variable);
      }
    }
  }

  private compare(): Omit<Change, "suspects">[] {
    const changes: Omit<Change, "suspects">[] = [];
    const seen = new Set<object>();
    for (const { objects } of this.running) {
      for (const object of objects) {
        if (seen.has(object) || isShared(object)) continue;
        seen.add(object);
        const [before, after] = [this.contents.get(object) as Entries, entriesOf(object)];
        const redo = difference(before, after);
        if (isEmpty(redo)) continue;
        this.contents.set(object, after);
        changes.push({ object, redo, undo: difference(after, before) });
      }
    }
    return changes;
  }

  /** A change can bring further objects within reach. */
  private resurvey(changes: { object: object }[]): void {
    for (const watch of changes.length > 0 ? this.running : []) {
      if (changes.some(({ object }) => watch.objects.has(object))) this.survey(watch);
    }
  }

  private survey(watch: Watch): void {
    for (const [object, entries] of watch.reach.inventory().contents) {
      watch.objects.add(object);
      this.contents.set(object, entries);
    }
  }

  private readVariables({ reach, values }: Watch): void {
    for (const variable of reach.variables) values.set(variable, variable.read());
  }

  private checkSeparable(watch: Watch, later: Change[]): void {
    const isMixed = (it: Change) =>
      it.suspects.some((other) => other !== watch) ||
      later.some(({ object }) => object === it.object);
    if (watch.changes.some(isMixed)) this.execution.fail(notSeparable(watch.label, watch.call));
  }

  /** Fails the task if its own code has changed what a call has changed too. */
  private checkUndisturbed(changes: Change[]): boolean {
    const disturbed = changes.find(({ object, undo, redo }) => {
      const [before, now] = [this.shown?.get(object), entriesOf(object)];
      const keys = [undo, redo].flatMap(({ drop, set }) => [...drop, ...set.map(([key]) => key)]);
      return !isShared(object) && keys.some((key) => !Object.is(before?.get(key), now.get(key)));
    });
    if (disturbed) this.execution.fail(changedTogether(disturbed.suspects[0]?.label ?? "a step"));
    return !disturbed;
  }
}

function undo(changes: Change[]): void {
  for (const it of changes.toReversed()) if (!isShared(it.object)) applyEdit(it.object, it.undo);
}

function redo(changes: Change[]): void {
  for (const it of changes) if (!isShared(it.object)) applyEdit(it.object, it.redo);
}

export const RETURN_ADVICE = "Return the value from the step, and store it in the task's own code";

export function changedTogether(label: string): Error {
  return misuse(
    `${label} and the task's own code changed the same data at the same time, so a replay could ` +
      `not repeat their order. ${RETURN_ADVICE}`,
  );
}

export function notSeparable(label: string, call: string): Error {
  return misuse(
    `${label} has to run again as ${call}, but its changes to the task's data cannot be told from ` +
      `those of a parallel call; rewind to before both. ${RETURN_ADVICE}, or run them one at a time`,
  );
}

/** It is retried, because a replay creates new objects. */
function changedTooLate({ label }: Watch): Error {
  return new Error(
    `${label} may have changed the task's data after its attempt had ended; pass its abort ` +
      "signal to long operations",
  );
}
