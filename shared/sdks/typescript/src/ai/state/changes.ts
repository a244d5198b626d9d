// Records what a tool changes in its context and in the task's objects that it captures.
//
// The tool runs on the real objects. When its attempt ends, the changes are stored and reverted.
// They are applied again when its result reaches the task. So the first run and every replay see
// the same state, and an attempt that is retried or lost leaves nothing behind.

import { shared } from "../../copies.js";
import type { Footprint } from "../../functions/call.js";
import { misuse } from "../../functions/context.js";
import type { Execution } from "../../functions/execution.js";
import { Access, CONTEXT } from "./access.js";
import { isBehaviour } from "./callbacks.js";
import type { Classes } from "./classes.js";
import type { Subject } from "./closures.js";
import { GraphReader, GraphWriter, type Node, type StoredEdit, Unrecordable } from "./graph.js";
import { describePath, Inventory, type Path, pathReader } from "./inventory.js";
import {
  applyEdit,
  difference,
  type Edit,
  type Entries,
  entriesOf,
  isEmpty,
  isObject,
  Variable,
} from "./kinds.js";
import { isSetOnDemand, isUnrecorded } from "./liveness.js";
import { ARROW_ADVICE, invisibleAssignments } from "./losses.js";
import { OUTER, outerInventory, outerVariables } from "./references.js";
import { isInitializer, variableOf } from "./variables.js";

export interface Changes {
  edits?: (StoredEdit & {
    at: Path;
    /** Why the change could not be recorded. */
    refused?: string;
    /** The number of earlier edits of the same keys, if a parallel call has made one of them. */
    follows?: number;
  })[];
  nodes?: Node[];
  /** The captured variables that the tool has reassigned, and that no replay can set. */
  reassigned?: string[];
  /** One of those that the task needed. Code that keeps the value elsewhere would lack it too. */
  lost?: string | undefined;
}

/** The task whose tools have used an object, or `null` if there are several. */
const owners = shared("state owners", () => new WeakMap<object, string | null>());
const warned = new WeakSet<object>();
/** The edits that revert what an execution has applied, oldest first. */
const reversals = new WeakMap<Execution, [object, Edit][]>();

/** The state that one call of a tool can reach. */
export class ToolState implements Footprint {
  readonly access: Access;
  private reachable: { objects: Set<object>; position: number } | undefined;
  /** The number of edits that the execution had applied when the call was made. */
  private readonly earlierEdits: number;
  /** The reverted objects, with the edits that a later change by other code would conflict with. */
  private reverted: { object: object; at: Path; undo: Edit }[] = [];
  /** The objects that existed when the attempt began: those of the task, and the others. */
  private own: Inventory | undefined;
  private outer: Inventory | undefined;

  constructor(
    private readonly tool: string,
    private readonly subject: Subject,
    private readonly classes: Classes,
    private readonly execution: Execution,
  ) {
    this.access = new Access(
      subject,
      (it) => classes.listed.some((type) => it instanceof type),
      (it) => variableOf(execution, it),
    );
    this.earlierEdits = reversals.get(execution)?.length ?? 0;
  }

  get mayWrite(): boolean {
    return this.access.mayWrite;
  }

  get objects(): Set<object> {
    const { access } = this;
    const { position } = this.execution;
    // Another call's result can link further objects while this call waits.
    if (this.reachable?.position === position) return this.reachable.objects;
    // An object that only groups functions, such as a stream's writer, causes no conflict.
    const holdsData = ([object, entries]: [object, Entries]) =>
      object === access.variables.get(CONTEXT) ||
      object instanceof Variable ||
      entries.size === 0 ||
      [...entries.values()].some((it) => !isObject(it) || !access.isLive(it));
    const objects = new Set([...this.inventory().contents].filter(holdsData).map(([it]) => it));
    this.reachable = { objects, position };
    return objects;
  }

  /** Returns a function that reverts and returns the changes that were made since this call. */
  begin(): () => Changes | undefined {
    const { access, execution } = this;
    const before = this.mayWrite ? this.inventory() : undefined;
    this.own = before;
    this.outer = outerInventory(access);
    for (const object of before?.contents.keys() ?? []) {
      owners.set(object, this.isShared(object) ? null : execution.task);
    }
    const variables = [...access.reassigned].map(([name, read]) => ({ name, read, old: read() }));
    return () => {
      const reassigned = variables.flatMap(({ name, read, old }) => {
        const value = read();
        return Object.is(value, old) || this.isConnection(name, value) ? [] : name;
      });
      reassigned.push(...this.invisible);
      const changes = before && this.collect(before);
      if (reassigned.length === 0) return changes;
      return { ...changes, reassigned, lost: this.invisible[0] ?? this.firstRead(reassigned) };
    };
  }

  /** Returns the path of a live object that existed before the attempt. */
  referenceTo(value: unknown): Path | undefined {
    if (!isObject(value) || !this.access.isLive(value)) return undefined;
    this.own ??= this.inventory();
    return this.own.pathOf(value) ?? this.outer?.pathOf(value);
  }

  resolve(path: Path, read = pathReader(this.access.variables)): unknown {
    const isOuter = String(path[0]).startsWith(OUTER);
    return (isOuter ? pathReader(outerVariables(this.access)) : read)(path).at(-1);
  }

  /** Whether a replay can do without the new value of a variable. */
  private isConnection(name: string, value: unknown): boolean {
    const { access } = this;
    if (!isObject(value) || !access.isLive(value)) return false;
    const uses = access.closures?.captures.filter(({ use }) => use.path[0] === name) ?? [];
    return !isBehaviour(value) || uses.some(isInitializer);
  }

  /** Makes recorded changes. Throws if that would not give the state that the tool left. */
  apply({ edits = [], nodes = [], reassigned = [], lost }: Changes): void {
    this.checkVariables(reassigned);
    if (lost) {
      throw misuse(
        `rewind the task to this call of ${this.tool}: its change to \`${lost}\` was not recorded`,
      );
    }
    const read = pathReader(this.access.variables);
    const resolve = (path: Path) => {
      const value = this.resolve(path, read);
      if (value !== undefined) return value;
      throw new Unrecordable(`needs ${describePath(path)}, which this code no longer has`);
    };
    const reader = new GraphReader(nodes, this.classes, resolve);
    // Paths refer to the old state, so nothing changes until all are resolved.
    const resolved = edits.flatMap(({ at, refused, follows, ...stored }): [object, Edit][] => {
      const values = read(at);
      if (values.some(isUnrecorded)) return [];
      try {
        if (refused) throw new Unrecordable(refused);
        const target = resolve(at) as object;
        const isShared = values.some((it) => this.isShared(it));
        if (isShared && !this.isAssignedContext(target, at)) return [];
        const edit = reader.edit(stored);
        if (!follows || this.countEdits(target, edit) >= follows) return [[target, edit]];
        throw misuse(
          `the recorded change of the tool ${this.tool} to ${describePath(at)} builds on that of ` +
            "a parallel call, which was rewound; rewind to the model call that requested both",
        );
      } catch (error) {
        throw error instanceof Unrecordable ? this.refusal(at, error.message) : error;
      }
    });
    this.checkUndisturbed();
    for (const [target, edit] of resolved) this.applyUntilDiscarded(target, edit);
  }

  private get invisible(): string[] {
    return this.access.closures ? invisibleAssignments(this.access.closures) : [];
  }

  /** Counts the applied edits of an object that have a key in common with this one. */
  private countEdits(object: object, edit: Edit, start = 0): number {
    const keysOf = ({ drop, set }: Edit) => [...drop, ...set.map(([key]) => key)];
    const keys = new Set(keysOf(edit));
    const applied = reversals.get(this.execution)?.slice(start) ?? [];
    return applied.filter(
      ([it, undo]) => it === object && keysOf(undo).some((key) => keys.has(key)),
    ).length;
  }

  inventory(): Inventory {
    const { access } = this;
    const own = [...access.variables].filter(
      ([name, it]) => name === CONTEXT || !this.isShared(it),
    );
    return new Inventory(new Map(own), (it) => access.isLive(it));
  }

  private isShared(object: unknown): boolean {
    const owner = owners.get(object as object);
    return owner !== undefined && owner !== this.execution.task;
  }

  /** Such an object holds the run's own state, rather than a cache. */
  private isAssignedContext(object: object, [variable]: Path): boolean {
    return variable === CONTEXT && this.access.assigned.has(object);
  }

  private collect(known: Inventory): Changes | undefined {
    const isLive = (it: object) => this.access.isLive(it);
    const assigned = [...this.access.variables.values()].map(
      (it) => it instanceof Variable && it.get(),
    );
    const outerPathOf = (it: object) =>
      isLive(it) || assigned.includes(it) ? this.outer?.pathOf(it) : undefined;
    const writer = new GraphWriter({
      classes: this.classes,
      known,
      outerPathOf,
      isLive,
      allowsSecrets: false,
    });
    const edits: Changes["edits"] = [];
    this.reverted = [];
    for (const [object, old] of known.contents) {
      const after = entriesOf(object);
      const before = this.withLazyConnections(object, old, after);
      const edit = difference(before, after);
      if (isEmpty(edit)) continue;
      const at = known.pathOf(object) as Path;
      if (!this.isShared(object)) {
        const isDependent = this.countEdits(object, edit, this.earlierEdits) > 0;
        const order = isDependent && { follows: this.countEdits(object, edit) };
        edits.push({ at, ...order, ...orRefused(() => writer.edit(object, edit, object)) });
        this.reverted.push({ object, at, undo: difference(after, before) });
      } else if (this.isAssignedContext(object, at)) {
        edits.push({ at, refused: "is shared with another task" });
      } else this.warnOfSharing(object, at);
    }
    for (const { object, undo } of this.reverted) applyEdit(object, undo);
    if (edits.length === 0) return undefined;
    return writer.nodes.length > 0 ? { edits, nodes: writer.nodes } : { edits };
  }

  /** A connection that the code opens on demand stays in place, and a replay does without it. */
  private withLazyConnections(object: object, before: Entries, after: Entries): Entries {
    if (object instanceof Variable) {
      const value = object.get();
      return this.isConnection(object.name, value) && !this.referenceTo(value) ? after : before;
    }
    const opened = [...after].filter(
      ([key, it]) =>
        before.get(key) == null &&
        isObject(it) &&
        this.access.isLive(it) &&
        isSetOnDemand(object, key, this.subject.execute),
    );
    return opened.length > 0 ? new Map([...before, ...opened]) : before;
  }

  /** An object can outlive the execution, and the next replay must find it unchanged. */
  private applyUntilDiscarded(target: object, edit: Edit): void {
    const { execution } = this;
    const undos = reversals.get(execution) ?? [];
    if (!reversals.has(execution)) revertOnDiscard(execution, undos);
    const before = entriesOf(target);
    applyEdit(target, edit);
    undos.push([target, difference(entriesOf(target), before)]);
  }

  private checkVariables(reassigned: string[]): void {
    const field = reassigned.find((it) => this.invisible.includes(it));
    if (field) {
      throw misuse(
        `the tool ${this.tool} assigns to \`${field}\` in an arrow function, which replay cannot ` +
          `restore; ${ARROW_ADVICE}`,
      );
    }
    const name = this.firstRead(reassigned);
    if (name === undefined) return;
    throw misuse(
      `the tool ${this.tool} assigned to the variable \`${name}\`, which replay cannot restore; ` +
        `keep the value in a field of an object, such as \`state.${name}\`, or give a tool ` +
        "without I/O the option `durable: false`",
    );
  }

  private firstRead(reassigned: string[]): string | undefined {
    const { closures } = this.access;
    const isRead = (name: string) =>
      closures?.captures.some(
        (it) => it.isAssigned && it.use.path[0] === name && !closures.isUnread(it),
      );
    return reassigned.find((it) => this.access.reassigned.has(it) && isRead(it));
  }

  private checkUndisturbed(): void {
    for (const { object, at, undo } of this.reverted.splice(0)) {
      const entries = entriesOf(object);
      const old = new Map(undo.set);
      const keys = [...undo.drop, ...old.keys()];
      if (keys.every((key) => Object.is(entries.get(key), old.get(key)))) continue;
      throw this.refusal(at, "was changed by the task's own code at the same time");
    }
  }

  private refusal(at: Path, reason: string): Error {
    return misuse(
      `the tool ${this.tool} changed ${describePath(at)}, which cannot be restored after a ` +
        `restart: it ${reason}. Keep plain data in an object that the task creates for the ` +
        "agent, or wrap the object in unrecorded() if its changes may be lost",
    );
  }

  private warnOfSharing(object: object, at: Path): void {
    if (warned.has(object)) return;
    warned.add(object);
    this.execution.warn(
      `the tool ${this.tool} changed ${describePath(at)}, which other tasks share, so a restart ` +
        "loses the change; create the object inside the task, or wrap it in unrecorded()",
    );
  }
}

function revertOnDiscard(execution: Execution, undos: [object, Edit][]): void {
  reversals.set(execution, undos);
  execution.onDiscard(() => {
    if (execution.ending && "output" in execution.ending) return;
    for (const [object, undo] of undos.reverse()) {
      if (owners.get(object) !== null) applyEdit(object, undo);
    }
  });
}

function orRefused(write: () => StoredEdit): StoredEdit | { refused: string } {
  try {
    return write();
  } catch (error) {
    if (error instanceof Unrecordable) return { refused: error.message };
    throw error;
  }
}
