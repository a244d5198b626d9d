// Finds a class by its name. JavaScript has no registry of classes, so this searches the code that
// can have created the instance. A stored name only ever selects a prototype: no constructor runs.

import { types } from "node:util";
import * as ai from "ai";
import * as errors from "../../errors.js";
import { type Closure, scopesOf } from "../../functions/captures.js";
import { sourceOf } from "../../functions/source.js";
import { isRecord } from "../../values/unpack.js";
import { entriesOf, isObject } from "./kinds.js";

/** Bounds a search, in functions and objects. */
const VISITS_MAX = 200;

export type Class = abstract new (...args: never) => unknown;

const BUILT_IN = [Error, TypeError, RangeError, SyntaxError, ReferenceError, URIError, EvalError];
const ERRORS = [...BUILT_IN, AggregateError, ...Object.values(ai), ...Object.values(errors)].filter(
  (it) => it === Error || Object(it).prototype instanceof Error,
) as Class[];

export class Classes {
  private readonly found = new Map<string, object | undefined>();

  constructor(
    /** The classes that the application has named. */
    readonly listed: readonly Class[] = [],
    /** The functions and objects at which a search starts. */
    private readonly origins: unknown[] = [],
  ) {}

  prototypeOf(name: string): object | undefined {
    if (!this.found.has(name)) {
      const isNamed = (it: Class) => it.name === name;
      const known = [...this.listed, ...BUILT_IN].find(isNamed);
      this.found.set(name, (known ?? this.search(name) ?? ERRORS.find(isNamed))?.prototype);
    }
    return this.found.get(name);
  }

  /** Returns the name under which another process finds this prototype, if there is one. */
  nameOf(prototype: object): string | undefined {
    const name = prototype.constructor?.name;
    return name && this.prototypeOf(name) === prototype ? name : undefined;
  }

  private search(name: string): Class | undefined {
    const queue = new Set<unknown>([this.origins]);
    for (const holder of queue) {
      for (const value of referencesOf(holder as object)) {
        if (!isObject(value) || types.isProxy(value)) continue;
        const isClass = typeof value === "function" && value.prototype;
        if (isClass && value.name === name) return value as Class;
        if (queue.size < VISITS_MAX) queue.add(value);
      }
    }
    return undefined;
  }
}

function* referencesOf(holder: object): Iterable<unknown> {
  if (typeof holder !== "function") {
    if (!isRecord(holder)) yield Object.getPrototypeOf(holder).constructor;
    return yield* entriesOf(holder).values();
  }
  const { uses } = sourceOf(holder as Closure);
  const scopes = uses.length > 0 ? (scopesOf(holder as Closure) ?? []) : [];
  const own = scopes.filter(({ description }) => description !== "Global");
  for (const { path } of uses) {
    const [variable, member = ""] = path;
    const value = own.find(({ object }) => Object.hasOwn(object, variable))?.object[variable];
    if (!isObject(value) || types.isProxy(value)) continue;
    const isModule = "__esModule" in value || Reflect.get(value, Symbol.toStringTag) === "Module";
    if (isModule) yield Reflect.get(value, member);
    else yield* [value, Object.getOwnPropertyDescriptor(value, member)?.value];
  }
}
