// Follows a function's variables, and the functions that it calls, to the values that it reads.
//
// The result must be the same in every process that runs the same code on the same data. So clients,
// counters and the state of other modules are named as not covered, whatever their values are.

import { types } from "node:util";
import {
  type Closure,
  type Internals,
  internalsOf,
  LOCAL_SCOPE,
  type Scope,
} from "../functions/captures.js";
import { Converter, classesOf, type Data, isContainer, isInstance, uncovered } from "./data.js";
import { isDoubtful, isSecret, isSecretVariable, NOT_COVERED } from "./secrets.js";
import { type Source, sourceOf, type Use } from "./source.js";

const FUNCTIONS_MAX = 32;
/** The getters by which compilers export a module's variables. */
const FORWARDING =
  /^(?:\(\)=>|function\(\)|get[\w$]*\(\))\{?(?:try\{)?(?:return)?[\w$.]+;?(?:\}catch\{\})?\}?$/;

/** A value, and how the code has reached it. */
interface Found {
  name: string;
  value: unknown;
  /** Whether it is outside the task's function, so that other tasks use it too. */
  isShared: boolean;
  /** Whether replay may fail to restore it once the code has changed it. */
  isLasting: boolean;
  /** Set if it is a part of a tool's state. */
  state?: State | undefined;
  /** The object of which it is a property. */
  holder?: Found | undefined;
}

export interface Read extends Data {
  /** Whether the code changes the value itself. */
  isChanged: boolean;
}

/** A tool's context and captured objects. Replay restores them, even if the tool changes them. */
export interface State {
  context: unknown;
  /** Their paths start at the context. */
  contextUses: Use[];
  has(value: unknown): boolean;
  isLive(value: object): boolean;
}

export interface Subject {
  closure: Closure;
  /** The value of `this`. */
  instance?: unknown;
  /** The function of the task that makes the call. */
  task?: Closure | undefined;
  state?: State;
}

/** Of a task's function: its file, and the scopes around it by the names of their variables. */
const surroundings = new WeakMap<Closure, { script: string | undefined; scopes: Set<string> }>();

export class Reads {
  readonly values = new Map<string, Read>();
  /** The code of the functions that were followed. */
  readonly sources = new Set<Source>();

  private readonly converter = new Converter();
  private readonly internals = new Map<object, Internals | undefined>();
  /** The names of the values that the code changes. */
  private readonly changed = new Set<string>();
  private readonly converted = new Map<string, unknown>();
  private followed: [Closure, unknown][] = [];
  /** The files of the task and the closure. */
  private readonly scripts = new Set<string | undefined>();
  private readonly outerScopes: Set<string> | undefined;
  private readonly state: State | undefined;
  /** The values of the variables around the task's function, which a context may contain. */
  private readonly outerValues: Set<unknown>;

  constructor({ closure, instance, task, state }: Subject) {
    this.state = state;
    const scopes = (state && task && this.inspect(task)?.scopes) || [];
    this.outerValues = new Set(
      scopes.flatMap((it) => (it.description === "Global" ? [] : Object.values(it.object))),
    );
    const outer = task && surroundingsOf(task);
    const own = this.inspect(closure);
    this.outerScopes = outer?.scopes;
    this.scripts.add(outer?.script).add(own?.script).delete(undefined);
    const holder = { name: "this", value: instance, isShared: false, isLasting: true };
    // A method or tool may be older than the task, and so may its variables.
    const isLasting = instance !== undefined;
    const root = { name: "closure", value: closure, isShared: false, isLasting, holder };
    // A helper may change what an earlier line has read.
    for (let known = -1; known < this.changed.size;) {
      known = this.changed.size;
      for (const found of [this.values, this.sources, this.converted]) found.clear();
      this.followed = [];
      this.enter(root, root.name);
      if (state) this.followContext(state);
    }
  }

  private followContext(state: State): void {
    const root = {
      name: "context",
      value: state.context,
      isShared: false,
      isLasting: false,
      state,
    };
    for (const use of state.contextUses) {
      if (use.changes) this.changed.add(nameOf(root, use.changes));
      if (use.isRead) this.follow(root, use, undefined);
    }
  }

  /** Marks a part of a tool's state that other tasks use too. */
  private located(found: Found): Found {
    const isOuter = found.state && isObject(found.value) && this.outerValues.has(found.value);
    return isOuter ? { ...found, isShared: true, isLasting: true } : found;
  }

  private inspect(value: object): Internals | undefined {
    if (!this.internals.has(value)) this.internals.set(value, internalsOf(value));
    return this.internals.get(value);
  }

  /** Follows a function. `label` names it if it cannot be covered. */
  private enter(found: Found, label: string): undefined {
    const { holder, isShared } = found;
    const closure = found.value as Closure;
    if (this.followed.some(([it, self]) => it === closure && self === holder?.value)) return;
    const isReadable = !types.isProxy(closure) && this.followed.length < FUNCTIONS_MAX;
    const internals = isReadable ? this.inspect(closure) : undefined;
    if (!internals) return this.exclude(label);
    const source = sourceOf(closure);
    if (source.kind === "native" && !internals.bound) return;
    const isForeign = !internals.bound && !this.scripts.has(internals.script);
    const isMethod = isInstance(holder?.value) && source.kind === "function";
    if (isForeign && (isShared || (isMethod && this.isClient(holder)))) return this.exclude(label);
    this.followed.push([closure, holder?.value]);
    if (internals.bound) return this.enterBound(found, internals.bound, label);
    // The methods of a library's value, such as a decimal, depend only on its fields.
    const scopes = isForeign && isMethod ? [] : internals.scopes;
    if (scopes.length > 0) this.sources.add(source);
    const roots = source.uses.map((use) => {
      const [variable] = use.path;
      if (variable !== "this") return this.variable(variable, scopes, found, isForeign);
      if (source.kind !== "function" || !holder?.value) return undefined;
      const state = this.state?.has(holder.value) ? this.state : undefined;
      return { ...holder, isLasting: !state, state: state ?? holder.state };
    });
    for (const [index, use] of source.uses.entries()) {
      const root = roots[index];
      if (root && use.changes) this.changed.add(nameOf(root, use.changes));
    }
    for (const [index, use] of source.uses.entries()) {
      const root = roots[index];
      if (!use.isRead) continue;
      if (root?.isShared && isForeign) this.exclude(label);
      else if (root) this.follow(root, use, this.indexOf(use, scopes));
      else if (isInvisible(use, source)) this.exclude(use.path.join("."));
    }
  }

  private enterBound(
    found: Found,
    bound: NonNullable<Internals["bound"]>,
    label: string,
  ): undefined {
    const { name } = found;
    for (const [index, value] of bound.args.entries()) {
      const argument = `${name}.arguments[${index}]`;
      this.read({ ...found, name: argument, value, holder: undefined }, argument);
    }
    const holder = { ...found, name: `${name}.this`, value: bound.self, holder: undefined };
    const isNative = sourceOf(bound.target).kind === "native";
    if (isNative && bound.self) this.read(holder, holder.name);
    this.enter({ ...found, value: bound.target, holder }, label);
  }

  private variable(name: string, scopes: Scope[], user: Found, isForeign: boolean) {
    const own = scopes.filter(({ description }) => description !== "Global");
    const scope = own.find(({ object }) => Object.hasOwn(object, name));
    if (!scope) return scopes.length > 0 ? globalOf(name) : undefined;
    // The top level of a CommonJS module is its outermost closure.
    const isModule = scope === own.at(-1) && scope.description === "Closure";
    const isOuter = isModule || this.outerScopes?.has(signatureOf(scope));
    const isShared = user.isShared || isOuter || !LOCAL_SCOPE.test(scope.description);
    const value = scope.object[name];
    const state = !isShared && this.state?.has(value) ? this.state : undefined;
    const isLasting = !state && (isShared || isForeign || user.isLasting || Boolean(user.state));
    return { name, value, isShared, isLasting, state };
  }

  private indexOf({ index }: Use, scopes: Scope[]): unknown {
    if (!index || this.changed.has(index)) return undefined;
    return scopes.find(({ object }) => Object.hasOwn(object, index))?.object[index];
  }

  /** Narrows a variable to the property that the code uses. */
  private follow(root: Found, { path, isCollecting }: Use, item: unknown): undefined {
    const label = nameOf(root, path);
    let found = this.located(root);
    for (const [index, key] of path.slice(1).entries()) {
      const { name, value } = found;
      const isLast = index === path.length - 2;
      if (isObject(value) && types.isProxy(value)) return this.exclude(label);
      if (isObject(value) && found.state?.isLive(value)) return this.exclude(label);
      if (isCollecting && isLast && isObject(value) && isContainer(value)) return;
      const isState = found.isLasting && this.changed.has(name) && !(isCollecting && isLast);
      if (isState || isSecret(lastKey(name), value)) return this.exclude(label);
      if (!isObject(value) || isContainer(value)) return this.read(found, label);
      if (value === process.env && isSecretVariable(key)) return this.exclude(label);
      const property = this.property(value, key);
      if (!property) return this.exclude(label);
      const next = { ...found, name: `${name}.${key}`, value: property.value, holder: found };
      const code = property.get ?? property.value;
      const isBuiltIn = typeof code === "function" && !Object.hasOwn(value, key) && isNative(code);
      if (isBuiltIn) return this.read(found, label);
      if (property.get) return this.enter({ ...next, value: property.get }, label);
      found = this.located(next);
    }
    // Each call of a loop would otherwise read the whole list.
    const { name, value } = found;
    const isList = !types.isProxy(value) && Array.isArray(value) && !isSecret(lastKey(name), value);
    const isItem = isList && typeof item === "number" && !isDoubtful(lastKey(name));
    this.read(isItem ? { ...found, name: `${name}.${item}`, value: value[item] } : found, label);
  }

  /** Returns `undefined` if a private member cannot be read. */
  private property(object: object, key: string): { value?: unknown; get?: unknown } | undefined {
    if (key.startsWith("#")) {
      const privates = this.inspect(object)?.privates;
      return privates?.has(key) ? { value: privates.get(key) } : undefined;
    }
    const owner = [object, ...classesOf(object), Object.prototype].find((it) =>
      Object.hasOwn(it, key),
    );
    const property = (owner && Object.getOwnPropertyDescriptor(owner, key)) ?? {};
    const source = property.get && sourceOf(property.get);
    const [use] = source?.uses.filter(({ path }) => !/^(try|return|catch)$/.test(path[0])) ?? [];
    if (!property.get || !use || !FORWARDING.test(source?.tokens.join("") ?? "")) return property;
    const [variable, ...keys] = use.path;
    const scope = this.inspect(property.get)?.scopes.find((it) =>
      Object.hasOwn(it.object, variable),
    );
    if (!scope || scope.description === "Global" || keys.length > 0) return property;
    return { value: scope.object[variable] };
  }

  private read(found: Found, label: string): undefined {
    const { name, value, isShared } = found;
    const isChanged = [...this.changed].some((it) => overlaps(it, name));
    const isCode = typeof value === "function";
    if (found.isLasting && (isCode ? this.changed.has(name) : isChanged))
      return this.exclude(label);
    if (isCode) return this.enter(found, label);
    if (value === undefined || (this.converted.has(name) && this.converted.get(name) === value))
      return;
    this.converted.set(name, value);
    const isLive = found.state?.isLive;
    const data = this.converter.convert(lastKey(name), value, { isShared, isLive });
    if (data.shown === NOT_COVERED) return this.exclude(label);
    this.add(name, { ...data, isChanged });
    for (const type of data.classes) {
      if (this.scripts.has(this.inspect(type)?.script))
        this.enter({ ...found, value: type, holder: undefined }, label);
    }
    for (const [closure, object] of data.functions) {
      const holder = { ...found, name: object === value ? name : `${name}.…`, value: object };
      this.enter({ ...found, value: closure, holder }, `a function in ${name}`);
    }
  }

  private isClient(found: Found | undefined): boolean {
    return this.converter.convert("", found?.value).shown === NOT_COVERED;
  }

  private exclude(name: string): undefined {
    this.add(name, { ...uncovered(), isChanged: false });
  }

  /** Two functions can each have a variable with the same name. */
  private add(name: string, read: Read): void {
    for (let number = 1; ; number++) {
      const key = number === 1 ? name : `${name} (${number})`;
      const known = this.values.get(key);
      if (!known) this.values.set(key, read);
      if (!known || contentOf(known) === contentOf(read)) return;
    }
  }
}

export function contentOf({ shown, hidden }: Data): string {
  return JSON.stringify([shown, hidden]);
}

export function surroundingsOf(task: Closure) {
  let found = surroundings.get(task);
  if (!found) {
    const { script, scopes = [] } = internalsOf(task) ?? {};
    const own = scopes.filter(({ description }) => description !== "Global");
    found = { script, scopes: new Set(own.map(signatureOf)) };
    surroundings.set(task, found);
  }
  return found;
}

/** The inspector returns copies of scopes, so they have no identity. */
export function signatureOf({ object }: Scope): string {
  return Object.keys(object).join();
}

/** Of the global variables, only the environment and the application's own hold data. */
function globalOf(name: string): Found | undefined {
  const { value, enumerable } = Object.getOwnPropertyDescriptor(globalThis, name) ?? {};
  const found = { name, isShared: true, isLasting: true };
  if (name === "process") return { ...found, value: { env: process.env } };
  const isData = name === "globalThis" || (enumerable && typeof value !== "function");
  return isData ? { ...found, value } : undefined;
}

/** The inspector does not show the `this` of an arrow function. A class supplies its own. */
function isInvisible({ path: [variable] }: Use, { kind }: Source): boolean {
  return variable === "eval" || (kind !== "class" && (variable === "this" || variable === "super"));
}

function isNative(code: unknown): boolean {
  return !types.isProxy(code) && sourceOf(code as Closure).kind === "native";
}

function isObject(value: unknown): value is object {
  return typeof value === "function" || (typeof value === "object" && value !== null);
}

function nameOf(root: Found, path: string[]): string {
  return [root.name, ...path.slice(1)].join(".");
}

function lastKey(name: string): string {
  return name.slice(name.lastIndexOf(".") + 1);
}

/** Whether one of two values is, or is a part of, the other. */
function overlaps(one: string, other: string): boolean {
  return `${one}.`.startsWith(`${other}.`) || other.startsWith(`${one}.`);
}
