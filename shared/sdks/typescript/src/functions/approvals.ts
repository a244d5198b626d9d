// Describes what a closure will run with, so that an approval covers it. No getter or proxy runs.

import { createHash } from "node:crypto";
import { EventEmitter } from "node:events";
import { types } from "node:util";
import { type Closure, LOCAL_SCOPE, scopesOf } from "./captures.js";
import type { Binds } from "./protocol.js";

/** Of one value and of all, as JSON. A digest covers the rest. The server accepts 16 KiB. */
const VALUE_BYTES_MAX = 1000;
const SHOWN_BYTES_MAX = 12_000;
/** Deeper data is not bound. */
const DEPTH_MAX = 16;
/** The closure, and the local functions that it captures. */
const FUNCTIONS_MAX = 8;

const SECRET = /passw|secret|credential|authorization|(api|access|private)_?key|(token|dsn)$/i;
const CREDENTIAL = /^([sr]k[-_]|gh[a-z]_|xox[a-z]-|AKIA|eyJ|Bearer |-----BEGIN)/;
const URL_PASSWORD = /(?<=:\/\/)([^/@\s:]*):[^/@\s]*@/g;
const COLLECTING = ["push", "unshift", "add", "set"];
/** A variable, the properties that follow it, and a parenthesis if the last one is called. */
const USE =
  /(?<![\p{ID_Continue}$]|(?<!\.\.)\.)([\p{ID_Start}$_][\p{ID_Continue}$]*)((?:\s*\??\.\s*#?[\p{ID_Continue}$]+)*)\s*(\(?)/gu;

/** A comment, a string or a character. */
const TOKEN = /\/\/.*|\/\*[\s\S]*?\*\/|(["'`])(?:\\.|(?!\1)[^\\])*\1|[\s\S]/g;

interface Use {
  path: [string, ...string[]];
  isCall: boolean;
}

/** The `binds` of an inline call. */
export class Binding {
  private sent: Binds | undefined;
  private unchanged = "";

  constructor(
    private readonly closure: Closure,
    /** The instance of a method. Like a named step's, a method's code may change. */
    private readonly method?: { instance: unknown },
  ) {}

  /** Names what the closure reads and an approval could not cover, if there is anything. */
  get blindSpot(): string | undefined {
    if (this.method) return undefined;
    if (!scopesOf(this.closure)) return "its variables, because Node's inspector is unavailable";
    const source = sourceOf(this.closure);
    if (/^function \(\) \{ \[native code\] \}$/.test(source)) return "the arguments of bind()";
    const use = usesOf(source).find(({ path, isCall }) => path[0] === "this" && !isCall);
    return use && `\`${use.path.join(".")}\``;
  }

  current(): Binds {
    const found = this.read();
    const text = JSON.stringify(found);
    if (!this.sent || text !== this.unchanged) [this.sent, this.unchanged] = [found, text];
    return this.sent;
  }

  /** What an attempt has changed itself, such as a counter, needs no new approval. */
  attemptEnded(): void {
    this.unchanged = JSON.stringify(this.read());
  }

  private read(): Binds {
    const captured = new Map<string, unknown>();
    const hidden: unknown[] = [];
    const functions = new Set([this.closure]);
    for (const inner of functions) {
      if (!this.method) hidden.push(sourceOf(inner));
      const self = inner === this.closure ? this.method : undefined;
      for (const { name, value, isLocal } of readsOf(inner, self)) {
        if (typeof value === "function") {
          if (isLocal && functions.size < FUNCTIONS_MAX) functions.add(value as Closure);
          continue;
        }
        const data = dataOf(value);
        if (data === undefined) continue;
        // A module's strings are often credentials.
        const isShown = isLocal || !["string", "object"].includes(typeof value);
        if (isShown && !captured.has(name)) captured.set(name, data);
        else hidden.push([name, data]);
      }
    }
    const code = digest(JSON.stringify(hidden));
    return captured.size > 0 ? { captured: shortened(captured), code } : { code };
  }
}

/** Returns the defaults in a body's destructured input, and those of its schema, by field. */
export function defaultsOf(body: Closure, ofSchema: [string, unknown][] = []): object | undefined {
  const defaults = new Map<string, unknown>();
  for (const field of destructuredFields(sourceOf(body))) {
    const [, name, text] = field.match(/^\s*["']?([^\s:="']+)[^=]*=\s*(.*?)\s*$/s) ?? [];
    if (name && text) defaults.set(name, field.includes("{") ? field.trim() : evaluate(text, body));
  }
  for (const [name, value] of ofSchema) defaults.set(name, value);
  const shown = [...defaults]
    .map(([name, value]) => [name, dataOf(value)] as const)
    .filter(([name, data]) => data !== undefined && !SECRET.test(name));
  return shown.length > 0 ? shortened(new Map(shown)) : undefined;
}

/** Splits the object pattern of a function's first parameter at its commas. */
function destructuredFields(source: string): string[] {
  const start = source.match(/^[^(=]*\(\s*\{/)?.[0].length;
  const fields = [""];
  let depth = 0;
  for (const [token] of start ? source.slice(start).matchAll(TOKEN) : []) {
    depth += +"([{".includes(token) - +")]}".includes(token);
    if (depth < 0) return fields;
    if (token === "," && depth === 0) fields.push("");
    else if (!/^\/[/*]/.test(token)) fields[fields.length - 1] += token;
  }
  return [];
}

/** Returns the value of a literal or a variable, or else the expression itself. */
function evaluate(text: string, body: Closure): unknown {
  if (/^-?[\d_.]+(e\d+)?$/.test(text)) return Number(text.replaceAll("_", ""));
  if (/^(true|false|null)$/.test(text)) return JSON.parse(text);
  if (/^("[^"\\]*"|'[^'\\]*')$/.test(text)) return text.slice(1, -1);
  const [variable = "", ...properties] = text.split(".");
  const scope = scopesOf(body)?.find(({ object }) => Object.hasOwn(object, variable));
  const found = scope && follow([variable], scope.object[variable], properties);
  return found?.names.length === properties.length + 1 ? found.value : text;
}

/** Yields the name and value of everything that a function reads from outside. */
function* readsOf(closure: Closure, self: { instance: unknown } | undefined) {
  const scopes = (scopesOf(closure) ?? []).filter(({ description }) => description !== "Global");
  if (self) scopes.unshift({ description: "Local", object: { this: self.instance } });
  const seen = new Set<string>();
  for (const { path } of usesOf(sourceOf(closure))) {
    const [variable, ...properties] = path;
    const depth = scopes.findIndex(({ object }) => Object.hasOwn(object, variable));
    const scope = scopes[depth];
    if (!scope) continue;
    // The top level of a CommonJS module is its outermost closure.
    const isModule = depth === scopes.length - 1 && scope.description === "Closure";
    const isLocal = LOCAL_SCOPE.test(scope.description) && !isModule;
    const found = follow([variable], scope.object[variable], properties);
    if (!found || found.names.some((it) => SECRET.test(it))) continue;
    const name = found.names.join(".");
    const isState = !isLocal && isCollection(found.value);
    if (!isState && !seen.has(name)) yield { name, value: found.value, isLocal };
    seen.add(name);
  }
}

/** Narrows an object to the property that is used, and skips where results are collected. */
function follow(
  names: string[],
  value: unknown,
  [property, ...rest]: string[],
): { names: string[]; value: unknown } | undefined {
  if (property === undefined || !isReadable(value)) return { names, value };
  if (isCollection(value)) return COLLECTING.includes(property) ? undefined : { names, value };
  const own = Object.getOwnPropertyDescriptor(value, property);
  return own && "value" in own ? follow([...names, property], own.value, rest) : { names, value };
}

function usesOf(source: string): Use[] {
  const code = source.replace(/"(?:[^"\\\n]|\\.)*"|'(?:[^'\\\n]|\\.)*'/g, (text) =>
    text.includes("${") ? text : '""',
  );
  return Array.from(code.matchAll(USE), ([, variable = "", properties = "", call]) => ({
    path: [variable, ...properties.split(/\s*\??\.\s*/).slice(1)],
    isCall: call === "(",
  }));
}

/** Converts a value to JSON. Of a class's instance, which may be a client, only plain fields count. */
function dataOf(value: unknown, parents: object[] = []): unknown {
  if (typeof value === "string" && CREDENTIAL.test(value)) return undefined;
  if (typeof value === "string") return Buffer.from(value.replace(URL_PASSWORD, "$1@")).toString();
  if (typeof value === "number") return Number.isFinite(value) ? value : String(value);
  if (typeof value === "bigint") return String(value);
  if (typeof value === "boolean" || value === null) return value;
  if (!isReadable(value) || parents.includes(value) || parents.length >= DEPTH_MAX)
    return undefined;
  if (types.isDate(value) || value instanceof URL) return dataOf(value.toJSON());
  if (types.isUint8Array(value)) return `${value.length} bytes (${digest(value)})`;
  const convert = (member: unknown) => dataOf(member, [...parents, value]);
  if (Array.isArray(value) || types.isSet(value)) return Array.from(value, convert);
  if (types.isMap(value)) {
    return [...value].filter(([key]) => typeof key !== "string" || !SECRET.test(key)).map(convert);
  }
  const prototype = Object.getPrototypeOf(value);
  const isPlain = prototype === null || prototype === Object.prototype;
  const isValue = (member: unknown) =>
    !isReadable(member) || types.isDate(member) || Array.isArray(member);
  const members = Object.keys(value)
    .filter((key) => !SECRET.test(key) && (isPlain || !key.startsWith("_")))
    .map((key) => [key, Object.getOwnPropertyDescriptor(value, key)?.value] as const)
    .filter(([, member]) => isPlain || isValue(member))
    .map(([key, member]) => [key, convert(member)])
    .filter(([, data]) => data !== undefined);
  return members.length > 0 || isPlain ? Object.fromEntries(members) : undefined;
}

function isReadable(value: unknown): value is object {
  if (typeof value !== "object" || value === null || types.isProxy(value)) return false;
  return !(value instanceof EventEmitter) && !types.isPromise(value);
}

function isCollection(value: unknown): boolean {
  return Array.isArray(value) || types.isSet(value) || types.isMap(value);
}

function shortened(values: Map<string, unknown>): Record<string, unknown> {
  const shown: Record<string, unknown> = {};
  const entries = [...values];
  let room = SHOWN_BYTES_MAX;
  for (const [index, [name, whole]] of entries.entries()) {
    const text = JSON.stringify(whole);
    const isLong = Buffer.byteLength(text) > VALUE_BYTES_MAX;
    const start = Buffer.from(text).toString("utf8", 0, VALUE_BYTES_MAX / 2);
    const value = isLong ? `${start}… (${digest(text)})` : whole;
    room -= Buffer.byteLength(JSON.stringify({ [name]: value }));
    if (room < 0) {
      const rest = entries.slice(index);
      return { ...shown, "…": `${rest.length} more (${digest(JSON.stringify(rest))})` };
    }
    shown[name] = value;
  }
  return shown;
}

function sourceOf(closure: Closure): string {
  return Function.prototype.toString.call(closure);
}

function digest(content: string | Uint8Array): string {
  return createHash("sha256").update(content).digest("hex").slice(0, 16);
}
