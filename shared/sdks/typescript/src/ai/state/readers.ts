// Decides whether a task can notice the loss of a value that replay cannot restore.

import { types } from "node:util";
import { type Closure, internalsOf } from "../../functions/captures.js";
import { groupEnd, sourceOf, UPDATE } from "../../functions/source.js";
import { isObject } from "./kinds.js";
import { propertyOf } from "./liveness.js";

/** Bounds the walk, because inspecting a function is slow. */
const VALUES_MAX = 500;

/**
 * Whether a task's code only assigns to a variable or field, or prints it, as with a counter.
 * `writer` is the code that assigns. If the task does not lead to it, readers may be hidden too.
 */
export function isUnread(name: string, writer: string[], code: string[][]): boolean {
  const text = writer.join(" ");
  return code.some((it) => it.join(" ").includes(text)) && !code.some((it) => reads(it, name));
}

/** Returns the tokens of a task's function, and of the application's functions that it names. */
export function codeOf(task: Closure, isApplication: (script?: string) => boolean): string[][] {
  const code: string[][] = [];
  const values = new Set<unknown>([task]);
  const holders: object[] = [];
  const names = new Set<string>();
  const add = (it: unknown) => (isObject(it) || typeof it === "function") && values.add(it);
  const addMember = (holder: object, name: string) => {
    const property = propertyOf(holder, name);
    add(property?.get ?? property?.value);
  };
  for (const value of values) {
    if (values.size > VALUES_MAX) return [];
    if (types.isProxy(value)) continue;
    if (typeof value !== "function") {
      const holder = value as object;
      holders.push(holder);
      // The AI SDK calls the tools of a set without the task naming them.
      const keys = Object.keys(holder).filter((key) => isTool(propertyOf(holder, key)?.value));
      for (const name of [...names, ...keys, "execute"]) addMember(holder, name);
      continue;
    }
    const { script, scopes = [], bound } = internalsOf(value as Closure) ?? {};
    if (bound) [bound.target, bound.self].forEach(add);
    if (bound || !isApplication(script)) continue;
    const { tokens, uses } = sourceOf(value as Closure);
    code.push(tokens);
    add(Object.getPrototypeOf(value)); // a base class
    for (const { path } of uses) {
      const scope = scopes.find(({ object }) => Object.hasOwn(object, path[0]));
      if (scope?.description !== "Global") add(scope?.object[path[0]]);
    }
    for (const name of tokens) {
      if (!names.has(name)) for (const holder of holders) addMember(holder, name);
      names.add(name);
    }
  }
  return code;
}

function isTool(value: unknown): boolean {
  return isObject(value) && !types.isProxy(value) && propertyOf(value, "execute") !== undefined;
}

function reads(tokens: string[], name: string): boolean {
  for (let at = 0; at < tokens.length; at++) {
    if (tokens[at] === "console" && tokens[at + 3] === "(") at = groupEnd(tokens, at + 3) - 1;
    else if (tokens[at] === name && !isAssignment(tokens, at)) return true;
  }
  return false;
}

/** Whether a name is part of the target of a statement such as `this.stats.calls++;`. */
function isAssignment(tokens: string[], at: number): boolean {
  let [start, end] = [at, at + 1];
  while (tokens[start - 1] === ".") start -= 2;
  while (tokens[end] === ".") end += 2;
  if (/^(\+\+|--)$/.test(tokens[start - 1] ?? "")) start--;
  if (!/^([;{})]|else|let|var)$/.test(tokens[start - 1] ?? "")) return false;
  const after = tokens[end] ?? "";
  return after === ";" || after === "=" || UPDATE.test(after);
}
