// Describes a Standard Schema to the server, if its library can convert it to JSON Schema.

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

/** Returns the values that a schema gives to the omitted fields of an object. */
export function schemaDefaults(schema: Schema): [string, unknown][] {
  const fields = Object.entries(jsonSchemaOf(schema)?.properties ?? {});
  return fields.flatMap(([name, node]) =>
    node.default === undefined ? [] : [[name, node.default]],
  );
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

function jsonType(value: unknown): string {
  if (value === null) return "null";
  return Array.isArray(value) ? "array" : typeof value;
}
