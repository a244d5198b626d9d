// Finds the variables and parameters in a function's source text.

import type { Closure } from "./captures.js";

/** Each call creates a new closure, so results are cached by source text. */
const SOURCES_MAX = 1000;

const NAME = /^#?[\p{ID_Start}$_][\p{ID_Continue}$]*$/u;
const SPACE = /(?:\s|\/\/.*|\/\*[\s\S]*?\*\/)+/y;
const STRING = /"(?:[^"\\\n]|\\[\s\S])*"|'(?:[^'\\\n]|\\[\s\S])*'/y;
const WORD = /\.?\d[\w.]*|#?[\p{ID_Start}$_][\p{ID_Continue}$]*/uy;
const SYMBOL =
  /=>|\.\.\.|\?\.(?!\d)|\+\+|--|[=!]==?|(?:\*\*|<<|>>>?|&&|\|\||\?\?|[-+*/%&|^<>])=?|./suy;
/** The text of a template, up to its next expression or its end. */
const TEMPLATE = /[`}](?:[^`\\$]|\\[\s\S]|\$(?!\{))*(?:`|\$\{)/y;
const REGEX = /\/(?:[^/\\[\n]|\\.|\[(?:[^\]\\\n]|\\.)*\])+\/\w*/y;
/** After such a token, a slash divides. */
export const OPERAND =
  /^(?!(?:return|typeof|case|else|in|of|void|await)$).*(?:[\p{ID_Continue}$)\]"'`]|\+\+|--)$/su;
export const UPDATE = /^(?:\+\+|--|(?:\*\*|<<|>>>?|&&|\|\||\?\?|[-+*/%&|^])=)$/;
const BEFORE_STATEMENT = [";", "{", "}", ")", "else"];
const DECLARING = ["=>", "function", "catch", "const", "let", "var", "class"];
const COLLECTING = ["push", "unshift", "add", "set"];
const REMOVING = ["pop", "shift", "splice", "delete", "clear"];

/** A variable and the properties that follow it. */
export interface Use {
  path: [string, ...string[]];
  /** False if the code only stores something there. */
  isRead: boolean;
  /** The part of `path` that the code changes, if any. */
  changes: string[] | undefined;
  /** Whether it calls a method that changes a collection, such as `push`. */
  isCollecting: boolean;
  /** The variable in the brackets after `path`, if the function has none of that name itself. */
  index?: string | undefined;
}

export interface Source {
  /** Without comments and white space. */
  tokens: string[];
  /** The tokens of each parameter. */
  parameters: string[][];
  /** Leaves out the variables that the function declares at its top level. */
  uses: Use[];
  kind: "arrow" | "class" | "function" | "native";
}

const sources = new Map<string, Source>();
const parsed = new WeakMap<Closure, Source>();

export function sourceOf(closure: Closure): Source {
  const known = parsed.get(closure);
  if (known) return known;
  const text = Function.prototype.toString.call(closure);
  const source = sources.get(text) ?? parse(text);
  if (sources.size >= SOURCES_MAX) sources.clear();
  sources.set(text, source);
  parsed.set(closure, source);
  return source;
}

function parse(text: string): Source {
  if (/^function [^(]*\(\) \{ \[native code\] \}$/.test(text)) {
    return { tokens: [], parameters: [], uses: [], kind: "native" };
  }
  const tokens = tokenize(text);
  if (tokens[0] === "class")
    return {
      tokens,
      parameters: [],
      uses: usesOf(tokens).map(({ index: _, ...use }) => use),
      kind: "class",
    };
  const start = tokens.findIndex((token) => token === "(" || token === "=>");
  const isBare = tokens[start] === "=>";
  const end = isBare ? start : groupEnd(tokens, start);
  const parameters = isBare
    ? [tokens.slice(start - 1, start)]
    : split(tokens.slice(start + 1, end - 1));
  const isArrow = tokens[end] === "=>";
  const body = tokens.slice(isArrow ? end + 1 : end);
  const declared = new Set(parameters.flatMap(namesOf));
  for (let at = 1; body[0] === "{" && at < body.length; at = groupEnd(body, at)) {
    if (body[at] !== "const" && body[at] !== "let") continue;
    for (const name of namesOf(body.slice(at + 1, groupEnd(body, at + 1)))) declared.add(name);
  }
  const uses = usesOf(tokens.slice(start)).filter(({ path }) => !declared.has(path[0]));
  for (const use of uses) {
    if (use.index && (declared.has(use.index) || mayDeclare(body, use.index)))
      use.index = undefined;
  }
  return { tokens, parameters, uses, kind: isArrow ? "arrow" : "function" };
}

/** Returns false only if no part of a body declares a variable with this name. */
function mayDeclare(body: string[], name: string): boolean {
  const isIndex = (at: number) => {
    const before = body[at - 2] ?? "";
    return body[at - 1] === "[" && NAME.test(before) && !DECLARING.includes(before);
  };
  const hasScopes = body.some(
    (token, at) => DECLARING.includes(token) || (token === ")" && body[at + 1] === "{"),
  );
  return hasScopes && body.some((token, at) => token === name && !isIndex(at));
}

function tokenize(text: string): string[] {
  const tokens: string[] = [];
  /** For each open brace, whether a template has opened it. */
  const braces: boolean[] = [];
  for (let at = 0; at < text.length;) {
    const match = (pattern: RegExp) => {
      pattern.lastIndex = at;
      return pattern.exec(text)?.[0];
    };
    at += match(SPACE)?.length ?? 0;
    const isTemplate = text[at] === "`" || (text[at] === "}" && braces.pop());
    const isRegex = text[at] === "/" && !OPERAND.test(tokens.at(-1) ?? "");
    const literal = match(isTemplate ? TEMPLATE : isRegex ? REGEX : STRING);
    const token = literal ?? match(WORD) ?? match(SYMBOL);
    if (token === undefined) break;
    if (token.endsWith("{")) braces.push(token !== "{");
    tokens.push(token);
    at += token.length;
  }
  return tokens;
}

export function usesOf(tokens: string[]): Use[] {
  const uses: Use[] = [];
  for (const [start, variable] of tokens.entries()) {
    const before = tokens[start - 1] ?? "";
    const isKey = (before === "{" || before === ",") && tokens[start + 1] === ":";
    if (!NAME.test(variable) || isDot(before) || isKey) continue;
    const path: Use["path"] = [variable];
    let end = start + 1;
    for (; isDot(tokens[end]) && NAME.test(tokens[end + 1] ?? ""); end += 2) {
      path.push(tokens[end + 1] as string);
    }
    const index = tokens[end] === "[" && tokens[end + 2] === "]" ? tokens[end + 1] : undefined;
    while (tokens[end] === "[" || tokens[end] === ".") {
      end = tokens[end] === "[" ? groupEnd(tokens, end) : end + 2;
    }
    const [after = "", method = ""] = [tokens[end], tokens[end - 1]];
    const isMethod = after === "(" && isDot(tokens[end - 2]);
    const isCollecting = isMethod && COLLECTING.includes(method);
    const isPrefixed = before === "++" || before === "--" || before === "delete";
    const isUpdated = isPrefixed || UPDATE.test(after);
    const isStatement = BEFORE_STATEMENT.includes(tokens[start - (isPrefixed ? 2 : 1)] ?? "");
    let changes = isUpdated || after === "=" ? path : (undefined as string[] | undefined);
    if (isCollecting || (isMethod && REMOVING.includes(method))) {
      changes = path.length > 1 && path.at(-1) === method ? path.slice(0, -1) : path;
    }
    uses.push({
      path,
      isRead: after !== "=" && !(isUpdated && isStatement),
      changes,
      isCollecting,
      index,
    });
  }
  return uses;
}

/** A parameter, or a field of an object pattern. */
export interface Element {
  key: string;
  /** A name, or a nested pattern. */
  target: string[];
  /** The expression of its default. Empty if it has none. */
  initial: string[];
}

export function elementOf(tokens: string[]): Element {
  const keyEnd = groupEnd(tokens, 0);
  const start = tokens[keyEnd] === ":" ? keyEnd + 1 : 0;
  const end = groupEnd(tokens, start);
  const key = textOf(tokens.slice(0, keyEnd)).replace(/^(["'])(.*)\1$/, "$2");
  const initial = tokens[end] === "=" ? tokens.slice(end + 1) : [];
  return { key, target: tokens.slice(start, end), initial };
}

/** Returns the elements of an object or array pattern. Any other target has none. */
export function elementsOf(target: string[]): Element[] {
  const elements = target.length > 1 ? split(target.slice(1, -1)).map(elementOf) : [];
  return target[0] === "[" ? elements.map((it, index) => ({ ...it, key: `${index}` })) : elements;
}

export function textOf(tokens: string[]): string {
  return tokens.reduce(
    (text, it) => text + (/\w$/.test(text) && /^\w/.test(it) ? " " : "") + it,
    "",
  );
}

export function namesOf(tokens: string[]): string[] {
  const { target } = elementOf(tokens);
  return target.length > 1 ? elementsOf(target).flatMap((it) => namesOf(it.target)) : target;
}

/** Splits a list at its commas. */
export function split(tokens: string[]): string[][] {
  const parts: string[][] = [];
  for (let start = 0, at = 0; start < tokens.length; at = groupEnd(tokens, at)) {
    if (at < tokens.length && tokens[at] !== ",") continue;
    parts.push(tokens.slice(start, at));
    start = at + 1;
  }
  return parts;
}

/** Returns the index after a token, or after the bracket that closes it. */
export function groupEnd(tokens: string[], start: number): number {
  let [at, depth] = [start, 0];
  do {
    const token = tokens[at++] ?? "";
    depth += Number(/^[([]$|\{$/.test(token)) - Number(/^[)\]}]/.test(token));
  } while (depth > 0 && at < tokens.length);
  return at;
}

export function isDot(token: string | undefined): boolean {
  return token === "." || token === "?.";
}
