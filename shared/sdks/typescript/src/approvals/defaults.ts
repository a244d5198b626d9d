// The default arguments of steps and methods, which an approval shows and covers.

import { types } from "node:util";
import { NotSent } from "../errors.js";
import { type Closure, scopesOf } from "../functions/captures.js";
import type { Contract } from "../functions/definitions.js";
import { schemaDefaults, VARIES } from "../values/json-schema.js";
import { Converter, digest, isInstance, shortened } from "./data.js";
import { NOT_COVERED } from "./secrets.js";
import { type Element, elementOf, elementsOf, sourceOf, textOf, usesOf } from "./source.js";

const CONSTANTS = ["true", "false", "null", "undefined", "Infinity", "NaN"];

type Default = [name: string, value: unknown];

/** By body, the defaults of its destructured input as a worker last announced them. */
const announced = new WeakMap<Closure, Map<string, string>>();

/** Returns the defaults of an input by field. That of a nested field has a name such as `fee.cents`. */
export function defaultsOf({ body, input }: Contract): object | undefined {
  const own = body ? inputDefaults(body) : [];
  const ofSchema = (input ? schemaDefaults(input) : []).map(([name, value]) =>
    shown(name, value === VARIES ? NOT_COVERED : value),
  );
  const all = [...new Map([...own, ...ofSchema])];
  return all.length > 0 ? shortened(all) : undefined;
}

export function noteAnnounced(body: Closure): void {
  announced.set(body, new Map(inputDefaults(body).map(([name, it]) => [name, JSON.stringify(it)])));
}

/** A default is evaluated for each call, but approvers see the value that was announced. */
export function checkDefaults(body: Closure, input: unknown): void {
  const known = announced.get(body);
  for (const [name, value] of known?.size ? inputDefaults(body) : []) {
    const given = name.split(".").reduce((it, key) => Object(it)[key], input);
    if (given !== undefined || known?.get(name) === JSON.stringify(value)) continue;
    throw new NotSent(
      `the default of \`${name}\` has changed since this worker started, so its approval does not ` +
        "cover it; pass the value in the call, or restart the worker",
    );
  }
}

/** Returns the defaults that apply when a function is called with these arguments. */
export function parameterDefaults(closure: Closure, args: unknown[]): Default[] {
  return sourceOf(closure).parameters.flatMap((tokens, index) => {
    const parameter = elementOf(tokens);
    const key = parameter.target.length > 1 ? `arguments[${index}]` : parameter.key;
    return elementDefaults(closure, { ...parameter, key }, "", args[index]);
  });
}

function inputDefaults(body: Closure): Default[] {
  const { target } = elementOf(sourceOf(body).parameters[0] ?? []);
  return elementsOf(target).flatMap((field) => elementDefaults(body, field, "", undefined));
}

function elementDefaults(
  closure: Closure,
  { key, target, initial }: Element,
  prefix: string,
  given: unknown,
): Default[] {
  const name = prefix + key;
  const nested = elementsOf(target).flatMap((field) =>
    elementDefaults(closure, field, `${name}.`, Object(given)[field.key]),
  );
  const applies = initial.length > 0 && given === undefined;
  return applies ? [shown(name, evaluate(initial, closure)), ...nested] : nested;
}

/** Returns the value of a literal or a variable, or else describes the expression. */
function evaluate(tokens: string[], closure: Closure): unknown {
  const text = textOf(tokens);
  if (/^-?[\d_.]+(e\d+)?$/.test(text)) return Number(text.replaceAll("_", ""));
  if (/^(true|false|null)$/.test(text)) return JSON.parse(text);
  if (/^("[^"\\]*"|'[^'\\]*')$/.test(text)) return text.slice(1, -1);
  const uses = usesOf(tokens).filter(({ path }) => !CONSTANTS.includes(path[0]));
  const values = uses.map(({ path }) => valueAt(closure, path));
  // An instance is usually a client, whose state differs between calls and processes.
  if (values.some((it) => it === undefined || isInstance(it))) return `${text} ${NOT_COVERED}`;
  if (uses[0]?.path.join(".") === text) return values[0];
  const variables = uses.map(({ path }, index) => [path.join("."), values[index]]);
  return uses.length > 0 ? [text, Object.fromEntries(variables)] : text;
}

/** Returns `undefined` unless the path leads to data. */
function valueAt(closure: Closure, [variable = "", ...keys]: string[]): unknown {
  const scope = scopesOf(closure)?.find(({ object }) => Object.hasOwn(object, variable));
  let value: unknown = variable === "process" ? { env: process.env } : scope?.object;
  for (const key of variable === "process" ? keys : [variable, ...keys]) {
    if (value === undefined || value === null || types.isProxy(value)) return undefined;
    value = Object.getOwnPropertyDescriptor(value, key)?.value;
  }
  return typeof value === "function" ? undefined : value;
}

function shown(name: string, value: unknown): Default {
  const { shown, hidden } = new Converter().convert(name, value);
  return [name, hidden.length > 0 ? [shown, digest(JSON.stringify(hidden))] : (shown ?? null)];
}
