// Reads a tool's source to find the variables that it uses, and whether it may change them.
//
// The answer errs towards "may change", which only costs parallelism: the changes themselves are
// found by comparing values.

import type { Closure } from "../../functions/captures.js";
import {
  elementOf,
  elementsOf,
  groupEnd,
  sourceOf,
  type Use,
  usesOf,
} from "../../functions/source.js";
import {
  assignedPatterns,
  type Capture,
  Closures,
  DECLARATIONS,
  type Subject,
} from "./closures.js";
import { isObject } from "./kinds.js";
import { isClient, isOpaque, propertyOf } from "./liveness.js";

/** The name of the AI SDK's context among the variables. No captured variable can have it. */
export const CONTEXT = "(context)";

/** Marks the stand-in for a tool's second argument. */
const OPTIONS = Symbol();
/** The methods of collections and dates that neither change them nor return a part of them. */
const READING = /^(has|includes|indexOf|join|getTime|toISOString)$/;
const WHOLE: Use = { path: [CONTEXT], isRead: true, changes: undefined, isCollecting: false };

export class Access {
  /** The objects that the tool receives or captures, by name. */
  readonly variables = new Map<string, object>();
  /** The objects to whose fields its code assigns. */
  readonly assigned = new Set<object>();
  /** The variables to which its code assigns but replay cannot, with functions that read them. */
  readonly reassigned = new Map<string, () => unknown>();
  readonly closures: Closures | undefined;
  mayWrite = false;
  private readonly contextUses: Use[] = [];
  /** By variable, the path to its value from the tool's second argument. */
  private readonly paths = new Map<string, string[]>();

  constructor(
    subject: Subject,
    /** Whether the application has declared an object to be data. */
    private readonly isData: (value: object) => boolean,
    variableOf?: (capture: Capture) => object | undefined,
  ) {
    const { execute, context, task } = subject;
    if (context !== undefined) this.readContext(execute, context);
    this.mayWrite &&= isObject(context);
    if (!task) return;
    this.closures = new Closures({ ...subject, task }, this.contextUses, (it) => this.isLive(it));
    for (const capture of this.closures.captures) {
      const { use, tokens, value, isOwn, isPart, isAssigned, read } = capture;
      if (!isOwn || isPart) continue;
      const variable = variableOf?.(capture);
      if (variable) {
        this.name(`(let ${use.path[0]})`, variable);
        // Another tool may put an object there before this one starts.
        this.mayWrite ||= isAssigned || value == null;
      } else if (isAssigned && read) this.reassigned.set(use.path[0], read);
      if (typeof value !== "function") this.capture(use.path[0], value, use, tokens);
    }
  }

  isLive(value: object): boolean {
    if (isOpaque(value)) return true;
    const isState = value === this.variables.get(CONTEXT) || this.assigned.has(value);
    return !isState && !this.isData(value) && isClient(value);
  }

  /** Notes a use of the value at a path in the second argument. By default, all of it is read. */
  private noteUse(at: string[], use: Use = WHOLE): void {
    const [option = "context", ...keys] = [...at, ...use.path.slice(1)];
    if (option !== "context" && option !== "experimental_context") return;
    const changes = use.changes && [...at, ...use.changes.slice(1)];
    this.contextUses.push({ ...use, path: [option, ...keys], changes });
  }

  private readContext(execute: Closure, context: unknown): void {
    if (isObject(context)) this.variables.set(CONTEXT, context);
    const { tokens, parameters, kind } = sourceOf(execute);
    const hasRest = parameters.some(([first]) => first === "...") || tokens.includes("arguments");
    this.mayWrite = kind === "native" || hasRest;
    if (this.mayWrite) this.noteUse([]);
    const [, parameter] = parameters;
    if (!parameter) return;
    const aliases = new Map<string, unknown>();
    const options = { context, experimental_context: context, [OPTIONS]: true };
    this.bind(elementOf(parameter).target, options, aliases, []);
    const body = tokens.slice(groupEnd(tokens, tokens.indexOf("(")));
    for (const use of usesOf(this.withoutAliases(body, aliases))) {
      const path = this.paths.get(use.path[0]);
      if (!path) continue;
      this.follow(aliases.get(use.path[0]), use, body);
      this.noteUse(path, use);
    }
  }

  /** Notes and removes the declarations such as `const { cart } = options.context;`. */
  private withoutAliases(body: string[], aliases: Map<string, unknown>): string[] {
    const rest: string[] = [];
    for (let at = 0; at < body.length; at++) {
      const equals = DECLARATIONS.includes(body[at] as string) ? groupEnd(body, at + 1) : -1;
      const end = body[equals] === "=" ? body.indexOf(";", equals) : -1;
      const initial = end > 0 ? body.slice(equals + 1, end).join(" ") : "";
      const [name = "", ...keys] = /^[\w$]+( \. [\w$]+)*$/.test(initial)
        ? initial.split(" . ")
        : [];
      const path = this.paths.get(name);
      if (path) {
        const value = keys.reduce((it, key) => this.member(it, key), aliases.get(name));
        this.bind(body.slice(at + 1, equals), value, aliases, [...path, ...keys]);
        at = end;
      }
      rest.push(body[at] as string);
    }
    return rest;
  }

  private bind(
    target: string[],
    value: unknown,
    aliases: Map<string, unknown>,
    path: string[],
  ): void {
    const [first = ""] = target;
    this.mayWrite ||= first === "..." || first === "[" || aliases.has(first);
    const shadowed = this.paths.get(first);
    if (shadowed) this.noteUse(shadowed);
    if (first === "...") this.noteUse(path.slice(0, -1));
    else if (target.length === 1) {
      aliases.set(first, value);
      this.paths.set(first, path);
    }
    for (const { key, target: inner, initial } of elementsOf(target)) {
      const isComputed = key.startsWith("[") || initial.some((it) => aliases.has(it));
      this.mayWrite ||= isComputed;
      if (isComputed) this.noteUse([]);
      this.bind(inner, this.member(value, key), aliases, [...path, key]);
    }
  }

  private member(holder: unknown, key: string): unknown {
    if (!isObject(holder) || this.isLive(holder)) return undefined;
    const property = propertyOf(holder, key);
    // A getter or function can reach its object, also through its own variables.
    const isCode = property?.get ? key !== "size" : typeof property?.value === "function";
    this.mayWrite ||= isCode && !(READING.test(key) && !Object.hasOwn(holder, key));
    // Another tool may put an object there before this one starts.
    const isUnset = property?.value == null && !property?.get && !(OPTIONS in holder);
    this.mayWrite ||= isUnset;
    return property?.value;
  }

  private follow(root: unknown, { path, changes }: Use, tokens: string[]): void {
    let value = root;
    for (const key of path.slice(1)) {
      if (isObject(value) && isOpaque(value)) return;
      if (changes === path && isObject(value)) this.assigned.add(value);
      if (isObject(value) && this.isLive(value)) return;
      value = this.member(value, key);
    }
    if (isObject(value)) this.mayWrite ||= !this.isLive(value) || changes === path;
    this.mayWrite ||= isObject(root) && (changes !== undefined || assignsPattern(tokens));
  }

  private capture(name: string, value: unknown, use: Use, tokens: string[]): void {
    if (!isObject(value)) return;
    this.name(name, value);
    this.follow(value, use, tokens);
  }

  private name(name: string, value: object): void {
    let key = name;
    // Two functions can each have a variable with this name.
    while ((this.variables.get(key) ?? value) !== value) key += "'";
    this.variables.set(key, value);
  }
}

function assignsPattern(tokens: string[]): boolean {
  return assignedPatterns(tokens).some((it) => it.includes("."));
}
