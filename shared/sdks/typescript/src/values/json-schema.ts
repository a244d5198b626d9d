// Describes a Standard Schema to the server, if its library can convert it to JSON Schema.

import { isDeepStrictEqual } from "node:util";
import type { Schema } from "./schema.js";

interface JsonSchema {
  type?: string | string[];
  properties?: Record<string, JsonSchema>;
  required?: string[];
  additionalProperties?: unknown;
  anyOf?: JsonSchema[];
  oneOf?: JsonSchema[];
  enum?: unknown[];
  const?: unknown;
  default?: unknown;
  items?: JsonSchema;
  allOf?: JsonSchema[];
  $ref?: string;
  $defs?: Record<string, JsonSchema>;
}

interface Converter {
  jsonSchema?: { input(options: object): JsonSchema };
}

/** Bounds the references followed in a recursive schema. */
const DEPTH_MAX = 8;
/** Lookarounds and backreferences. The server rejects them, so only the task checks such a pattern. */
const BACKTRACKING = /\(\?<?[=!]|\\[1-9k]/;

/** Returns the JSON Schema of the values that a schema accepts. */
function jsonSchemaOf(schema: Schema): JsonSchema | undefined {
  // Without this option, one Date would make Zod refuse the whole schema.
  const options = { target: "draft-2020-12", libraryOptions: { unrepresentable: "any" } };
  try {
    return (schema["~standard"] as Converter).jsonSchema?.input(options);
  } catch {
    return undefined; // The worker still validates the value.
  }
}

/** Returns the schema against which the server checks an approver's answer. */
export function answerSchemaOf(schema: Schema): object {
  const supported = (key: string, value: unknown) =>
    key === "pattern" && typeof value === "string" && BACKTRACKING.test(value) ? undefined : value;
  return JSON.parse(JSON.stringify(jsonSchemaOf(schema) ?? {}, supported));
}

/** Stands for a default that is computed for each call, or that cannot be read. */
export const VARIES = Symbol("varies");

const knownDefaults = new WeakMap<Schema, [string, unknown][]>();

/** Returns the values that a schema gives to omitted fields, by names such as `lines[].count`. */
export function schemaDefaults(schema: Schema): [string, unknown][] {
  let defaults = knownDefaults.get(schema);
  if (defaults) return defaults;
  const first = readDefaults(schema);
  // Only a second reading, at a later time, tells a constant from `Date.now` or `randomUUID`.
  if (first.length > 0) Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, 2);
  const second = first.length > 0 ? readDefaults(schema) : [];
  const byName = new Map<string, unknown>();
  for (const [index, [name, value]] of first.entries()) {
    const isConstant = isDeepStrictEqual(value, second[index]?.[1]);
    // The members of a union may disagree.
    const isOnly = !byName.has(name) || isDeepStrictEqual(byName.get(name), value);
    byName.set(name, isConstant && isOnly ? value : VARIES);
  }
  defaults = [...byName];
  knownDefaults.set(schema, defaults);
  return defaults;
}

function readDefaults(schema: Schema): [string, unknown][] {
  const root = jsonSchemaOf(schema);
  if (!root) return [["any default of the input's schema", VARIES]];
  const found: [string, unknown][] = [];
  const visit = (node: JsonSchema, name: string, parents: JsonSchema[]) => {
    if (parents.includes(node)) return;
    if (name && node.default !== undefined) found.push([name, node.default]);
    const path = [...parents, node];
    const target = root.$defs?.[node.$ref?.replace("#/$defs/", "") ?? ""];
    const members = [target, node.anyOf, node.oneOf, node.allOf].flatMap((it) => it ?? []);
    for (const member of members) visit(member, name, path);
    if (node.items) visit(node.items, `${name}[]`, path);
    for (const [key, field] of Object.entries(node.properties ?? {})) {
      visit(field, name ? `${name}.${key}` : key, path);
    }
  };
  visit(root, "", []);
  // Zod's JSON Schema omits the default of a field that has a transformation.
  for (const [name, field] of Object.entries((schema as { shape?: object }).shape ?? {})) {
    if (root.required?.includes(name) || found.some(([known]) => known === name)) continue;
    const value = valueIfOmitted(field);
    if (value !== undefined) found.push([name, value]);
  }
  return found;
}

function valueIfOmitted(field: Schema): unknown {
  try {
    const result = field["~standard"].validate(undefined);
    if (!(result instanceof Promise)) return "value" in result ? result.value : undefined;
    result.catch(() => {});
  } catch {
    // The call fails in the same way.
  }
  return VARIES;
}

/** Returns the schema by which the server converts the arguments of `standfast start`. */
export function parametersOf(schema: Schema): object | undefined {
  const root = jsonSchemaOf(schema) ?? {};
  const resolve = (node: JsonSchema) =>
    root.$defs?.[node.$ref?.replace("#/$defs/", "") ?? ""] ?? node;
  /** Returns no types if the node may accept any. */
  const typesOf = (reference: JsonSchema, depth: number): string[] => {
    const node = resolve(reference);
    if (node.type) return [node.type].flat();
    const literals = "const" in node ? [node.const] : node.enum;
    if (literals) return literals.map(jsonType);
    const members = depth < DEPTH_MAX ? (node.anyOf ?? node.oneOf ?? []) : [];
    const types = members.map((member) => typesOf(member, depth + 1));
    return types.every(({ length }) => length > 0) ? types.flat() : [];
  };
  const { properties, required = [], additionalProperties } = resolve(root);
  if (!properties) return undefined;
  const parameters = Object.entries(properties).map(([name, node]) => {
    const type = [...new Set(typesOf(node, 0))];
    return [name, type.length > 0 ? { type } : {}];
  });
  return {
    properties: Object.fromEntries(parameters),
    required,
    additionalProperties: additionalProperties !== false,
  };
}

/** Returns the schema by which the server refuses a conversation's messages of the wrong shape. */
export function messageParameters(schema: Schema): object {
  const { type } = jsonSchemaOf(schema) ?? {};
  // With `$types`, an object has one more field, and an array becomes an object.
  const fields = type === "object" && { ...parametersOf(schema), additionalProperties: true };
  const message = { type: type === "array" ? [type, "object"] : type, ...fields };
  return { properties: { message }, required: ["message"] };
}

function jsonType(value: unknown): string {
  if (value === null) return "null";
  return Array.isArray(value) ? "array" : typeof value;
}
