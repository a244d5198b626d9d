// Digests the values that a closure captures, so that replay can tell it from its siblings.

import type { Session } from "node:inspector";
import { createRequire } from "node:module";
import { types } from "node:util";
import { digest } from "./identity.js";

/** These bound the work for one variable. Values that differ only beyond them count as equal. */
const VALUES_MAX = 200;
const DEPTH_MAX = 4;
const CHARS_MAX = 4096;
/** The number of functions to inspect: the closure, and those that it only wraps. */
const FUNCTIONS_MAX = 3;
/** The scopes that differ between the calls of a function. */
export const LOCAL_SCOPE = /^(Closure|Block|Catch|Local|With)/;

export type Closure = (...args: never) => unknown;
export interface Scope {
  description: string;
  object: Record<string, unknown>;
}

/** What only the inspector can see of a function or an object. */
export interface Internals {
  /** Innermost first. */
  scopes: Scope[];
  /** Identifies the file that defines a function. */
  script?: string | undefined;
  /** Set for a result of `bind`. */
  bound?: { target: Closure; self: unknown; args: unknown[] } | undefined;
  /** The values of private fields, by names such as `#cents`. */
  privates: Map<string, unknown>;
}

interface Surroundings {
  script: string | undefined;
  scopes: Set<string>;
}

const surroundings = new WeakMap<Closure, Surroundings>();

/** `null` if Node was built without the inspector, or does not permit it. */
let reader: ((value: object) => Internals) | null | undefined;

/**
 * Returns one digest for each captured variable, innermost first, and one for the source text.
 * Returns `undefined` if the variables cannot be read.
 */
export function digestCaptures(closure: Closure): string[] | undefined {
  const digests: string[] = [];
  const functions = new Set([closure]);
  let source = "";
  let inspected = 0;
  for (const inner of functions) {
    if (inspected++ === FUNCTIONS_MAX) break;
    const text = Function.prototype.toString.call(inner);
    const names = new Set(text.match(/[\p{ID_Start}$_][\p{ID_Continue}$]*/gu));
    source += text;
    const scopes = scopesOf(inner);
    if (!scopes) return undefined;
    for (const { description, object } of scopes) {
      if (!LOCAL_SCOPE.test(description)) continue;
      for (const name of names) {
        if (!Object.hasOwn(object, name)) continue;
        names.delete(name);
        const value = object[name];
        if (typeof value === "function") functions.add(value as Closure);
        else digests.push(shortDigest(describe(value)));
      }
    }
  }
  return [...digests, shortDigest(source)];
}

/** Returns a function's scopes, innermost first, or `undefined` if they cannot be read. */
export function scopesOf(closure: Closure): Scope[] | undefined {
  return internalsOf(closure)?.scopes;
}

export function internalsOf(value: object): Internals | undefined {
  if (reader === undefined) reader = openReader();
  return reader?.(value);
}

/** Returns the file of a task's function, and the signatures of the scopes around it. */
export function surroundingsOf(task: Closure): Surroundings {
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

export function shortDigest(text: string): string {
  return digest(text, 7, "base64url");
}

/** Reads data only, so that no getter or proxy runs. */
function describe(root: unknown): string {
  let budget = VALUES_MAX;
  const visit = (value: unknown, depth: number): string => {
    budget--;
    if (typeof value === "string") {
      const isLong = value.length > 2 * CHARS_MAX;
      return `${value.length}"${isLong ? value.slice(0, CHARS_MAX) + value.slice(-CHARS_MAX) : value}`;
    }
    if (typeof value === "function") return "function";
    if (typeof value !== "object" || value === null) return String(value);
    if (depth === DEPTH_MAX || types.isProxy(value)) return "object";
    if (types.isDate(value) || value instanceof URL) return String(value.toJSON());
    if (isTemporal(value)) return String(value);
    const parts: string[] = [];
    for (const item of itemsOf(value)) {
      if (budget <= 0) break;
      parts.push(visit(item, depth + 1));
    }
    return `${Array.isArray(value) ? value.length : ""}[${parts}]`;
  };
  return visit(root, 0);
}

/** These values have no fields. */
function isTemporal(value: object): boolean {
  const prototype: object | null = Object.getPrototypeOf(value);
  if (!prototype || types.isProxy(prototype)) return false;
  const tag: unknown = Object.getOwnPropertyDescriptor(prototype, Symbol.toStringTag)?.value;
  return typeof tag === "string" && tag.startsWith("Temporal.");
}

function* itemsOf(value: object): Iterable<unknown> {
  if (Array.isArray(value) || types.isTypedArray(value) || types.isSet(value)) yield* value;
  else if (types.isMap(value)) yield* value;
  else {
    for (const key of Object.keys(value)) {
      yield key;
      yield Object.getOwnPropertyDescriptor(value, key)?.value;
    }
  }
}

/** Only V8's inspector can see scopes. A session within the process opens no port. */
function openReader(): ((value: object) => Internals) | null {
  const exchange: { subject?: object | undefined; values?: unknown[] | undefined } = {};
  const key = "standfast.captures";
  try {
    const inspector = createRequire(process.execPath)("node:inspector");
    const session: Session = new inspector.Session();
    session.connect();
    Reflect.set(globalThis, Symbol.for(key), exchange);
    const expression = `globalThis[Symbol.for("${key}")]`;
    const { objectId } = post(session, "Runtime.evaluate", { expression }).result;
    const invoke = (functionDeclaration: string, args: Remote[] = []) => {
      const call = { objectId, functionDeclaration, arguments: args, objectGroup: key };
      return post(session, "Runtime.callFunctionOn", call).result;
    };
    return (subject) => {
      exchange.subject = subject;
      const target = invoke("function () { return this.subject }");
      const request = { objectId: target.objectId, ownProperties: true };
      const reply = post(session, "Runtime.getProperties", request);
      const { internalProperties = [], privateProperties = [] } = reply;
      const properties = [...internalProperties, ...privateProperties].filter((it) => it.value);
      const remotes = properties.map(({ value }) => value as Remote);
      invoke("function (...values) { this.values = values }", remotes);
      post(session, "Runtime.releaseObjectGroup", { objectGroup: key });
      const values = new Map(properties.map(({ name }, index) => [name, exchange.values?.[index]]));
      exchange.subject = exchange.values = undefined;
      return internalsFrom(values);
    };
  } catch {
    return null;
  } finally {
    Reflect.deleteProperty(globalThis, Symbol.for(key));
  }
}

function internalsFrom(values: Map<string, unknown>): Internals {
  const list = <T>(name: string) => Array.from((values.get(name) ?? []) as ArrayLike<T>);
  const target = values.get("[[TargetFunction]]") as Closure | undefined;
  return {
    scopes: list<Scope>("[[Scopes]]").map(readable),
    script: (values.get("[[FunctionLocation]]") as { scriptId: string } | undefined)?.scriptId,
    bound: target && { target, self: values.get("[[BoundThis]]"), args: list("[[BoundArgs]]") },
    privates: new Map([...values].filter(([name]) => name.startsWith("#"))),
  };
}

/** A variable whose declaration has not run yet throws when read. This makes it `undefined`. */
function readable(scope: Scope): Scope {
  const { description, object } = scope;
  // These are not copies, but the program's own objects.
  if (/^(Global|With)/.test(description)) return scope;
  try {
    Object.values(object);
    return scope;
  } catch {
    const entries = Object.keys(object).map((name) => [name, valueIn(object, name)]);
    return { description, object: Object.setPrototypeOf(Object.fromEntries(entries), null) };
  }
}

function valueIn(variables: Scope["object"], name: string): unknown {
  try {
    return variables[name];
  } catch {
    return undefined;
  }
}

/** The inspector's reference to a value. It also serves as an argument. */
interface Remote {
  objectId?: string;
}

interface Reply {
  result: Remote;
  internalProperties?: { name: string; value?: Remote }[];
  privateProperties?: { name: string; value?: Remote }[];
}

/** A session within the process replies before `post` returns. */
function post(session: Session, method: string, parameters: object): Reply {
  let outcome: Error | object | undefined;
  session.post(method, parameters, (error, reply) => {
    outcome = error ?? reply;
  });
  if (outcome instanceof Error) throw outcome;
  return outcome as Reply;
}
