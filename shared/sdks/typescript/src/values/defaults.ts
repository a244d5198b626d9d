// The defaults that an input schema declares. An approval shows and covers them.

import { isDeepStrictEqual } from "node:util";
import { copy, type Path, pathOf } from "../codec.js";
import { Permanent } from "../errors.js";
import { type JsonSchema, jsonSchemaOf, resolve } from "./json-schema.js";
import type { Schema } from "./schema.js";
import { isRecord } from "./unpack.js";

/** Long enough for `Date.now()` to change. */
const CLOCK_TICK_MS = 2;

/** By path, such as `lines.count`. A path omits array indexes, and has `*` for any key. */
type Defaults = Map<string, unknown>;

export interface Field {
  path: Path;
  value: unknown;
}

const declared = new WeakMap<Schema, Defaults>();

/** Returns the defaults to show to approvers. They stay the same for the life of the process. */
export function declareDefaults(schema: Schema | undefined): { defaults?: object } {
  if (!schema) return {};
  const defaults = declared.get(schema) ?? constantDefaults(schema);
  declared.set(schema, defaults);
  return defaults.size > 0 ? { defaults: Object.fromEntries(defaults) } : {};
}

/** Throws if a schema has filled in a field of an approved input with a value that was not shown. */
export function checkDefaults(name: string, schema: Schema, input: unknown, parsed: unknown): void {
  const added = addedFields(input, parsed);
  if (added.length === 0) return;
  const shown = declared.get(schema) ?? new Map<string, unknown>();
  const current = readSchema(schema);
  const unseen = added.find(({ path }) => {
    const keys = path.filter((key) => typeof key === "string");
    const paths = [...(current?.defaults.keys() ?? [])].filter((it) => startsWith(it, keys));
    // A transformation may compute further fields. That is code, like the body.
    if (paths.length === 0) return !current || current.fields.has(keys.at(-1) ?? "");
    return paths.some(
      (it) => !shown.has(it) || !isDeepStrictEqual(shown.get(it), current?.defaults.get(it)),
    );
  });
  if (!unseen) return;
  throw new Permanent(
    `the approver has not seen the value that the schema gives to ${pathOf(name, unseen.path)}; ` +
      "pass it in the call, or declare a constant default, such as z.number().default(10)",
  );
}

/** Returns the fields that a schema has added to its input. */
export function addedFields(input: unknown, parsed: unknown, path: Path = []): Field[] {
  if (input === parsed || parsed === undefined) return [];
  if (input === undefined) return [{ path, value: parsed }];
  if (Array.isArray(input) && Array.isArray(parsed)) {
    return parsed.flatMap((item, index) => addedFields(input[index], item, [...path, index]));
  }
  if (!isRecord(input) || !isRecord(parsed)) return [];
  return Object.keys(parsed).flatMap((key) => addedFields(input[key], parsed[key], [...path, key]));
}

function startsWith(path: string, keys: string[]): boolean {
  const parts = path.split(".");
  const wanted = keys.flatMap((key, index) => (parts[index] === "*" ? "*" : key.split(".")));
  return wanted.every((key, index) => key === parts[index]);
}

/** Leaves out defaults such as `randomUUID`, so that every worker announces the same. */
function constantDefaults(schema: Schema): Defaults {
  const first: Defaults = readSchema(schema)?.defaults ?? new Map();
  if (first.size === 0) return first;
  Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, CLOCK_TICK_MS);
  const second = readSchema(schema)?.defaults;
  return new Map([...first].filter(([path, it]) => isDeepStrictEqual(it, second?.get(path))));
}

/** Returns a schema's defaults as they are now, and the names of its fields at any depth. */
function readSchema(schema: Schema): { defaults: Defaults; fields: Set<string> } | undefined {
  const root = jsonSchemaOf(schema);
  if (!root) return undefined;
  const defaults: Defaults = new Map();
  const fields = new Set<string>();
  const visit = (node: JsonSchema, keys: string[], parents: JsonSchema[]) => {
    if (parents.includes(node)) return;
    const path = keys.join(".");
    if (path && node.default !== undefined) {
      // The members of a union may disagree.
      const isOnly = !defaults.has(path) || isDeepStrictEqual(defaults.get(path), node.default);
      defaults.set(path, isOnly ? node.default : { anyOf: [defaults.get(path), node.default] });
    }
    const inner = (it: JsonSchema, ...key: string[]) =>
      visit(it, [...keys, ...key], [...parents, node]);
    const { anyOf, oneOf, allOf, items, prefixItems, properties = {}, additionalProperties } = node;
    const members = [resolve(node, root), anyOf, oneOf, allOf, items, prefixItems];
    for (const member of members.flat()) if (member) inner(member);
    if (typeof additionalProperties === "object") inner(additionalProperties, "*");
    for (const [key, field] of Object.entries(properties)) {
      fields.add(key);
      inner(field, key);
    }
  };
  visit(root, [], []);
  // Zod's JSON Schema omits the default of a field that has a transformation.
  for (const [name, field] of Object.entries((schema as { shape?: object }).shape ?? {})) {
    if (root.required?.includes(name) || defaults.has(name)) continue;
    const value = valueIfOmitted(field);
    if (value !== undefined) defaults.set(name, value);
  }
  return { defaults, fields };
}

function valueIfOmitted(field: Schema): unknown {
  try {
    const result = field["~standard"].validate(undefined);
    if (result instanceof Promise) result.catch(() => {});
    else if ("value" in result && result.value !== undefined) return copy(result.value, "default");
  } catch {
    // It is not shown, so `checkDefaults` refuses it.
  }
  return undefined;
}
