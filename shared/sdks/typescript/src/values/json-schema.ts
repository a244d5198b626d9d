// Describes a Standard Schema to the server, if its library can convert it to JSON Schema.

import type { Schema } from "./schema.js";

export interface JsonSchema {
  type?: string | string[];
  properties?: Record<string, JsonSchema>;
  required?: string[];
  additionalProperties?: JsonSchema | boolean;
  anyOf?: JsonSchema[];
  oneOf?: JsonSchema[];
  allOf?: JsonSchema[];
  enum?: unknown[];
  const?: unknown;
  default?: unknown;
  items?: JsonSchema;
  prefixItems?: JsonSchema[];
  patternProperties?: object;
  $comment?: string;
  $ref?: string;
  $defs?: Record<string, JsonSchema>;
  definitions?: Record<string, JsonSchema>;
}

interface Converter {
  jsonSchema?: { input(options: object): JsonSchema };
}

/** What Zod passes to `override`. */
interface ZodNode {
  zodSchema: { _zod: { def: { type: string; in?: ZodType; element?: ZodType } } };
  jsonSchema: JsonSchema;
}
type ZodType = { _zod: { optin?: string; def: { type: string } } };

/** Bounds the nesting of an announced schema. The worker checks what is deeper. */
const DEPTH_MAX = 8;
/** Lookarounds and backreferences. The server rejects them, so only the task checks such a pattern. */
const BACKTRACKING = /\(\?<?[=!]|\\[1-9k]/;
/** Marks a type that has no JSON Schema, but still needs a value. */
const BUILT_IN = "built-in";
const BOUNDS = ["minimum", "maximum", "exclusiveMinimum", "exclusiveMaximum"];

/** Returns the JSON Schema of the values that a schema accepts. */
export function jsonSchemaOf(
  schema: Schema,
  override?: (node: ZodNode) => void,
): JsonSchema | undefined {
  // Without `unrepresentable`, one Date would make Zod refuse the whole schema.
  const libraryOptions = { unrepresentable: "any", ...(override && { override }) };
  try {
    const { jsonSchema } = schema["~standard"] as Converter;
    return jsonSchema?.input({ target: "draft-2020-12", libraryOptions });
  } catch {
    return undefined; // The worker still validates the value.
  }
}

/** Returns the node that a reference stands for, or else the node itself. */
export function resolve(node: JsonSchema, root: JsonSchema): JsonSchema {
  if (node.$ref === undefined) return node;
  if (node.$ref === "#") return root;
  return (root.$defs ?? root.definitions)?.[node.$ref.replace(/^#\/[^/]+\//, "")] ?? {};
}

/** Returns the schema against which the server checks an approver's answer. */
export function answerSchemaOf(schema: Schema): object {
  const supported = (key: string, value: unknown) =>
    key === "pattern" && typeof value === "string" && BACKTRACKING.test(value) ? undefined : value;
  return JSON.parse(JSON.stringify(jsonSchemaOf(schema) ?? {}, supported));
}

/** Returns the schema by which the server converts and checks the input of a step or task. */
export function parametersOf(schema: Schema): JsonSchema | undefined {
  const parameters = withTypeTags(shapeOf(jsonSchemaOf(schema, widen) ?? {}));
  return parameters.type ? parameters : undefined;
}

/** Returns the schema by which the server refuses a conversation's messages of the wrong shape. */
export function messageParameters(schema: Schema): object {
  return { properties: { message: parametersOf(schema) ?? {} }, required: ["message"] };
}

/**
 * Keeps the structure, types and numeric bounds of a schema. Only the worker checks the rest,
 * because it may trim or convert a string first.
 */
export function shapeOf(root: JsonSchema): JsonSchema {
  const visit = (reference: JsonSchema, parents: JsonSchema[]): JsonSchema => {
    const node = resolve(Object(reference), root);
    if (parents.includes(node) || parents.length > DEPTH_MAX) return {};
    const inner = (it: JsonSchema) => visit(it, [...parents, node]);
    const members = (node.anyOf ?? node.oneOf)?.map(inner);
    if (members && !node.type) {
      const types = members.flatMap(({ type }) => type ?? []);
      const isTyped = members.length > 0 && members.every(({ type }) => type);
      return isTyped ? { type: [...new Set(types)], anyOf: members } : {};
    }
    const literals = "const" in node ? [node.const] : node.enum;
    const types = [...new Set(node.type ? [node.type].flat() : literals?.map(jsonType))];
    if (types.length === 0) return {};
    const bounds = Object.entries(node).filter(([keyword]) => BOUNDS.includes(keyword));
    const shape: JsonSchema = { type: types, ...Object.fromEntries(bounds) };
    if (literals) shape.enum = literals;
    if (node.items && !node.prefixItems) shape.items = inner(node.items);
    if (!node.properties) return shape;
    const fields = Object.entries(node.properties).map(([name, it]) => [name, inner(it)] as const);
    const properties = Object.fromEntries(fields);
    // A field of any type may be `undefined`, and is then omitted.
    const required = (node.required ?? []).filter(
      (name) => properties[name]?.type || node.properties?.[name]?.$comment === BUILT_IN,
    );
    const isOpen = node.additionalProperties !== false || node.patternProperties !== undefined;
    return { ...shape, properties, required, additionalProperties: isOpen };
  };
  return visit(root, []);
}

/** With `$types`, an object has one more field, and an array becomes an object. */
function withTypeTags(shape: JsonSchema): JsonSchema {
  const { type, anyOf, properties, additionalProperties } = shape;
  const types = [type ?? []].flat();
  return {
    ...shape,
    ...(types.includes("array") && { type: [...new Set([...types, "object"])] }),
    ...(anyOf && { anyOf: anyOf.map(withTypeTags) }),
    ...(additionalProperties === false && { properties: { ...properties, $types: {} } }),
  };
}

/** Zod accepts more than its JSON Schema says with `catch`, `preprocess` and optional items. */
function widen({ zodSchema, jsonSchema }: ZodNode): void {
  const { type, in: first, element } = zodSchema._zod.def;
  if (["date", "bigint", "set", "map"].includes(type)) jsonSchema.$comment = BUILT_IN;
  if (element?._zod.optin === "optional") delete jsonSchema.items;
  if (type !== "catch" && first?._zod.def.type !== "transform") return;
  for (const keyword of Object.keys(jsonSchema)) Reflect.deleteProperty(jsonSchema, keyword);
}

function jsonType(value: unknown): string {
  if (value === null) return "null";
  return Array.isArray(value) ? "array" : typeof value;
}
