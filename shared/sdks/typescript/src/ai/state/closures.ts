// Follows a tool's code, and the functions that it can call, to their variables and their `this`.

import { types } from "node:util";
import {
  type Closure,
  internalsOf,
  LOCAL_SCOPE,
  type Scope,
  scopesOf,
  signatureOf,
  surroundingsOf,
} from "../../functions/captures.js";
import { groupEnd, sourceOf, UPDATE, type Use } from "../../functions/source.js";
import { classesOf } from "../../values/classes.js";
import { isRecord } from "../../values/unpack.js";
import { callbacksIn, settingsOf, wrappedTools } from "./callbacks.js";
import { entriesOf, isObject } from "./kinds.js";
import { isUnrecorded, propertyOf } from "./liveness.js";
import { codeOf, isUnread } from "./readers.js";
import { isApplicationFile } from "./scripts.js";

/** These bound the search for state to record, which every replay repeats. The rest is watched. */
const FUNCTIONS_MAX = 32;
const OBJECTS_MAX = 200;
/** These bound what one attempt watches, because it blocks the process meanwhile. */
const WATCHED_FUNCTIONS_MAX = 256;
export const WATCHED_ENTRIES_MAX = 50_000;
/** A library's function with more local variables than this is not taken for a store. */
const STORE_VARIABLES_MAX = 20;
/** Binary data is read in one piece. */
const BYTES_PER_ENTRY = 100;
export const DECLARATIONS = ["const", "let", "var"];

export interface Subject {
  execute: Closure;
  /** The object whose method `execute` is. */
  tool?: object;
  context: unknown;
  /** The task's function. */
  task: Closure | undefined;
  /** Whether the tool was wrapped inside the task, whose variables it may then have captured. */
  isLocal?: boolean;
}

/** A use of a variable, or of `this`. */
export interface Capture {
  use: Use;
  /** The code that contains it. */
  tokens: string[];
  value: unknown;
  /** Whether each replay creates it again. Otherwise it belongs to the process or to a library. */
  isOwn: boolean;
  /** Whether another variable or the context leads to it. */
  isPart?: boolean;
  /** Whether the code assigns to the variable itself. */
  isAssigned?: boolean;
  /** Reads the variable again. */
  read?: (() => unknown) | undefined;
}

interface Callee {
  closure: Closure;
  self: unknown;
  /** Whether it was reached through something that is older than the task. */
  isShared: boolean;
  /** Whether `self` is a part of the context or of a variable, and is recorded with that. */
  isPart: boolean;
  /** Whether it was reached through the method of an object literal, such as a store. */
  isInStore?: boolean;
}

export class Closures {
  readonly captures: Capture[] = [];
  /** The uses of an arrow function's `this`, which not even the inspector shows. */
  readonly invisible: Omit<Capture, "value">[] = [];
  /** Whether the tool can reach functions that were not followed. */
  isIncomplete = false;
  private readonly own: Callee[] = [];
  private readonly shared: Callee[] = [];
  private readonly searched = new Set<object>();
  private readonly unsearched = new Set<object>();
  /** The objects whose callbacks are watched, but not recorded. */
  private readonly holders = new Set<object>();
  private readonly surroundings: ReturnType<typeof surroundingsOf>;
  private scripts: unknown[] | undefined;
  private outerValues: Set<unknown> | undefined;
  private taskCode: string[][] | undefined;
  private hasFollowedShared = false;

  constructor(
    private readonly subject: Subject & { task: Closure },
    contextUses: Use[],
    private readonly isLive: (value: object) => boolean,
  ) {
    const { execute, tool, context, task, isLocal } = subject;
    this.surroundings = surroundingsOf(task);
    this.add(execute, tool, !isLocal, false);
    for (const { path } of contextUses) this.reach(context, path, false);
    for (const callee of this.own) this.enter(callee);
  }

  /** Adds the captures of shared functions, which a replay does not need. */
  followShared(): void {
    if (this.hasFollowedShared) return;
    this.hasFollowedShared = true;
    for (const holder of [...this.holders]) this.addCallbacks(holder, true);
    for (const object of this.unsearched) {
      for (const it of this.visit(object, true)) this.unsearched.add(it);
    }
    for (const callee of this.shared) this.enter(callee);
  }

  reaches(closure: Closure): boolean {
    return [...this.own, ...this.shared].some((it) => it.closure === closure);
  }

  /** Whether the task never reads the variable, or the field of `this`, to which a tool assigns. */
  isUnread({ use: { path }, tokens }: Pick<Capture, "use" | "tokens">): boolean {
    this.taskCode ??= codeOf(this.subject.task, (script) => this.isApplication(script));
    return isUnread(path[1] ?? path[0], tokens, this.taskCode);
  }

  private add(closure: Closure, self: unknown, isShared: boolean, isPart = true): void {
    const tool = wrappedTools.get(closure);
    if (tool) {
      this.add(tool.execute, tool, isShared, isPart);
      return;
    }
    // The mocks of Jest and Vitest keep their calls in variables that must not be restored.
    if (types.isProxy(closure) || "_isMockFunction" in closure || isUnrecorded(closure)) return;
    const queue = isShared ? this.shared : this.own;
    const isKnown = queue.some((it) => it.closure === closure && it.self === self);
    if (isKnown) return;
    const hasRoom = queue.length < (isShared ? WATCHED_FUNCTIONS_MAX : FUNCTIONS_MAX);
    if (hasRoom) queue.push({ closure, self, isShared, isPart });
    else if (isShared) this.isIncomplete = true;
    else this.add(closure, self, true, isPart);
  }

  private enter(callee: Callee): void {
    const { closure, self, isShared } = callee;
    const { script, scopes = [], bound } = internalsOf(closure) ?? {};
    if (bound) {
      this.add(bound.target, bound.self, isShared, false);
      for (const value of bound.args) this.noteWhole("(bound)", value, isShared);
      return;
    }
    // The variables of a library's function, such as a limiter, are not the task's data.
    const isForeign = !this.isApplication(script);
    const { uses, tokens, kind } = sourceOf(closure);
    const all = scopes.filter((it) => it.description !== "Global");
    const isLibrary = isForeign && !isApplicationFile(script);
    // The methods of a library's store or emitter share their data through variables.
    const isMethod = isRecord(self) && !isModule(self) && !("inputSchema" in self);
    const isInStore =
      callee.isInStore || isMethod || (isLibrary && (!isShared || this.isSmall(all)));
    const patterns = assignedPatterns(tokens).flat();
    for (const use of kind === "class" ? [] : uses) {
      const [name] = use.path;
      if (name === "this") this.useThis(callee, use, isForeign);
      const depth = all.findIndex(({ object }) => Object.hasOwn(object, name));
      if (depth < 0) continue;
      const value = all[depth]?.object[name];
      // Compilers keep the private fields of a class in such maps.
      if (types.isWeakMap(value) && isObject(self) && value.has(self)) {
        const read = () => value.get(self);
        const field: Use = { ...use, path: [name], changes: undefined };
        this.note({ use: field, tokens, value: read(), isOwn: false, isAssigned: true, read });
      }
      const isLocal = this.isLocal(all, depth);
      if (isLibrary && !(isLocal && isInStore)) continue;
      const isAssigned = use.path.length === 1 && (!!use.changes || patterns.includes(name));
      const read = () => scopesOf(closure)?.[depth]?.object[name];
      const isOwn = isLocal && !isShared && !isForeign;
      const count = this.shared.length;
      this.note({ use, tokens, value, isOwn, isAssigned, read });
      if (isLibrary && isRecord(value)) this.addCallbacks(value, true);
      if (isInStore) for (const it of this.shared.slice(count)) it.isInStore = true;
    }
  }

  private useThis({ closure, self, isShared, isPart }: Callee, use: Use, isForeign: boolean): void {
    const { tokens, kind } = sourceOf(closure);
    const { context } = this.subject;
    const value = kind === "arrow" ? [self, context].find((it) => declares(it, closure)) : self;
    const isOwn = !isShared && !this.isOuter(value);
    if (value) this.note({ use, tokens, value, isOwn, isPart: isPart && value === self });
    else if (kind === "arrow" && !isForeign) this.invisible.push({ use, tokens, isOwn });
  }

  private note(capture: Capture): void {
    this.captures.push(capture);
    this.reach(capture.value, capture.use.path, !capture.isOwn);
  }

  /** Adds the function at a path. Code that takes a whole object can call any function in it. */
  private reach(root: unknown, path: string[], isShared: boolean): void {
    let [self, value] = [undefined as unknown, root];
    for (const key of path.slice(1)) {
      if (!isObject(value) || (this.isLive(value) && !(isShared && isModule(value)))) break;
      const property = propertyOf(value, key);
      if (property?.set) this.add(property.set, value, isShared || this.isOuter(value));
      const hidden = key.startsWith("#") ? entriesOf(value).get(key) : undefined;
      const exported = isShared ? exportOf(value, key) : undefined;
      [self, value] = [value, exported ?? property?.get ?? property?.value ?? hidden];
    }
    if (typeof value === "function") {
      const isOuter = () => [root, self, value].some((it) => this.isOuter(it));
      this.add(value as Closure, self, isShared || isOuter());
      // A method such as `emit` or `forEach` calls the functions in its object.
      if (isObject(self) && !isModule(self) && !Object.hasOwn(self, path.at(-1) ?? ""))
        this.watch(self);
    } else if (isObject(value) && !isShared) this.search(value);
    else if (isObject(value)) this.watch(value);
  }

  private watch(holder: object): void {
    if (this.holders.has(holder) || types.isProxy(holder)) return;
    this.holders.add(holder);
    if (this.hasFollowedShared) this.addCallbacks(holder, true);
  }

  private addCallbacks(holder: object, isShared: boolean): void {
    if (countEntries(holder) > WATCHED_ENTRIES_MAX) return;
    for (const [callback, self] of callbacksIn(holder, this.isLive)) {
      this.add(callback, self, isShared || this.isOuter(callback) || this.isOuter(self));
    }
    const { experimental_context, toolsContext: value = experimental_context } =
      settingsOf(holder) ?? {};
    if (value) this.noteWhole("(agent's context)", value, isShared);
  }

  /** Notes a value that the code receives, rather than names. */
  private noteWhole(name: string, value: unknown, isShared: boolean): void {
    const use: Use = { path: [name], isRead: true, changes: undefined, isCollecting: false };
    this.note({ use, tokens: [], value, isOwn: !isShared && !this.isOuter(value) });
  }

  private search(root: object): void {
    const queue = [root];
    for (const object of queue) {
      if (this.searched.size === OBJECTS_MAX) this.unsearched.add(object);
      else for (const it of this.visit(object, false)) queue.push(it);
    }
  }

  /** Adds the functions in an object, and returns its other objects. */
  private *visit(object: object, isShared: boolean): Iterable<object> {
    if (this.searched.has(object)) return;
    const isAgent = settingsOf(object) !== undefined;
    if ((this.isLive(object) && !isAgent) || this.isOuter(object)) return this.watch(object);
    this.searched.add(object);
    if (isAgent) return this.addCallbacks(object, isShared);
    if (types.isSet(object)) this.watch(object);
    for (const it of entriesOf(object).values()) {
      if (typeof it === "function") this.add(it as Closure, object, isShared || this.isOuter(it));
      else if (isObject(it)) yield it;
    }
  }

  private isApplication(script: string | undefined): boolean {
    if (!this.scripts) {
      const own = internalsOf(this.subject.execute);
      const target = own?.bound ? internalsOf(own.bound.target) : own;
      this.scripts = [this.surroundings.script, target?.script];
    }
    return this.scripts.includes(script);
  }

  private isSmall(scopes: Scope[]): boolean {
    const local = scopes.filter((_, depth) => this.isLocal(scopes, depth));
    const count = local.flatMap((it) => Object.keys(it.object)).length;
    return count > 0 && count <= STORE_VARIABLES_MAX;
  }

  private isLocal(scopes: Scope[], depth: number): boolean {
    const scope = scopes[depth] as Scope;
    // The top level of a CommonJS module is its outermost closure.
    const isTop = depth === scopes.length - 1 && scope.description === "Closure";
    if (isTop || !LOCAL_SCOPE.test(scope.description)) return false;
    return !this.surroundings.scopes.has(signatureOf(scope));
  }

  /** Whether a variable around the task's function has this value, or a set of tools in one. */
  private isOuter(value: unknown): boolean {
    this.outerValues ??= new Set(
      scopesOf(this.subject.task)
        ?.flatMap((it) => (it.description === "Global" ? [] : Object.values(it.object)))
        .filter(isObject),
    );
    if (this.outerValues.has(value)) return true;
    const holds = (it: unknown) => isRecord(it) && [...entriesOf(it).values()].includes(value);
    return value === this.subject.tool && [...this.outerValues].some(holds);
  }
}

/** Measures the work of reading an object, which may be a module's whole data set. */
export function countEntries(value: object): number {
  if (ArrayBuffer.isView(value)) return value.byteLength / BYTES_PER_ENTRY;
  if (types.isMap(value) || types.isSet(value)) return value.size;
  return (Array.isArray(value) ? value : Object.keys(value)).length;
}

function isModule(value: object): boolean {
  if (types.isProxy(value)) return false;
  const tag = Object.getOwnPropertyDescriptor(value, Symbol.toStringTag)?.value;
  return tag === "Module" || Object.hasOwn(value, "__esModule");
}

/** Compilers turn a module's exports into getters, which are safe to call. */
export function exportOf(holder: object, key: string): unknown {
  try {
    return isModule(holder) ? Reflect.get(holder, key) : undefined;
  } catch {
    return undefined; // It is not initialized yet.
  }
}

/** Whether an arrow function is written in the class of an object, and so has it as its `this`. */
function declares(object: unknown, arrow: Closure): boolean {
  const text = (it: unknown) => (typeof it === "function" ? Function.toString.call(it) : "");
  const classes = isObject(object) ? classesOf(object) : [];
  return classes.some((it) => text(it.constructor).includes(text(arrow)));
}

/** Returns the targets of assignments such as `[a.x, b] = pair`, which end in no name. */
export function assignedPatterns(tokens: string[]): string[][] {
  return tokens.flatMap((token, at) => {
    if (!/^[[{(]$/.test(token) || DECLARATIONS.includes(tokens[at - 1] ?? "")) return [];
    const end = groupEnd(tokens, at);
    const after = tokens[end] ?? "";
    return after === "=" || UPDATE.test(after) ? [tokens.slice(at, end)] : [];
  });
}
