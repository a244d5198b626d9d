// Finds assignments to a function's state parameter, which its caller would never see.

import { groupEnd, isDot, namesOf, OPERAND, sourceOf, split, UPDATE } from "../functions/source.js";

const DECLARATIONS = ["const", "let", "var"];
/** The keywords whose parentheses are not a list of parameters. */
const CONDITIONS = ["if", "while", "switch"];

/** Returns the first parameter's name, or one that is destructured from it, if the code assigns to it. */
export function reassignedParameter(body: (...args: never) => unknown): string | undefined {
  const { tokens, parameters } = sourceOf(body);
  const start = tokens.findIndex((token) => token === "(" || token === "=>");
  const code = tokens.slice(groupEnd(tokens, start));
  return namesOf(parameters[0] ?? []).find((name) => assigns(code, name));
}

/** Skips the scopes that may have another variable with this name, as minified code often does. */
function assigns(tokens: string[], name: string): boolean {
  if (declares(tokens, name)) return false;
  for (let at = 0, end = 0; at < tokens.length; at = end) {
    end = groupEnd(tokens, at);
    const group = tokens.slice(at, end);
    const before = tokens[at - 1] ?? "";
    const after = tokens[end] ?? "";
    if (isDot(before)) continue;
    if (group[0] === "class" || shadows(before, group, after, name)) end = scopeEnd(tokens, end);
    else if (group.length > 1) {
      const isPattern = after === "=" && !OPERAND.test(before);
      const hasMember = group.some((it, index) => it === name && isAccess(group[index + 1]));
      if (isPattern && !hasMember && binds(group, name)) return true;
      if (assigns(group.slice(1, -1), name)) return true;
    } else if (group[0] === name && !isAccess(after)) {
      if (after === "=" || UPDATE.test(after) || before === "++" || before === "--") return true;
    }
  }
  return false;
}

function declares(tokens: string[], name: string): boolean {
  let isDeclaring = false;
  for (let at = 0; at < tokens.length; at = groupEnd(tokens, at)) {
    const isKeyword = DECLARATIONS.includes(tokens[at] as string);
    isDeclaring = isKeyword || (isDeclaring && tokens[at] !== ";");
    const isDeclarator = isKeyword || (isDeclaring && tokens[at] === ",");
    if (isDeclarator && binds(tokens.slice(at + 1, groupEnd(tokens, at + 1)), name)) return true;
  }
  return false;
}

/** Whether a group is the head of a function, loop or `catch` that declares the name. */
function shadows(before: string, group: string[], after: string, name: string): boolean {
  if (group[0] !== "(") return group[0] === name && after === "=>";
  const inner = group.slice(1, -1);
  if (declares(inner, name)) return true;
  const isParameters = after === "=>" || (after === "{" && !CONDITIONS.includes(before));
  return isParameters && split(inner).some((parameter) => binds(parameter, name));
}

function isAccess(token: string | undefined): boolean {
  return isDot(token) || token === "[";
}

function binds(pattern: string[], name: string): boolean {
  return namesOf(pattern.filter((token) => token !== "...")).includes(name);
}

/** Returns the index after the next block or statement. */
function scopeEnd(tokens: string[], start: number): number {
  let at = start;
  while (at < tokens.length && tokens[at] !== "{" && tokens[at] !== ";") at = groupEnd(tokens, at);
  return groupEnd(tokens, at);
}
