// Validation with any Standard Schema (https://standardschema.dev), such as Zod, Valibot or ArkType.

import { types } from "node:util";
import { type Path, pathOf } from "../codec.js";
import { ValidationError } from "../errors.js";
import { isRecord } from "./unpack.js";

/**
 * Any [Standard Schema](https://standardschema.dev), such as one from Zod. Callers pass its `Input`
 * type, and the body receives its `Output`.
 *
 * ```ts
 * app.task("ship", ({ at }) => book({ at }), { input: z.object({ at: z.date() }) });
 * ```
 *
 * An invalid value throws `ValidationError`, and an effect with invalid input counts as not sent.
 * With Zod and Valibot, a date, bigint, set or map also accepts its JSON form, and a string
 * accepts a `Date`. If the library provides a JSON Schema, the server uses it to convert the
 * arguments of `standfast start` and to check answers.
 *
 * A task records the defaults that its input schema adds. It also records the output of an
 * asynchronous input schema, unless that contains instances without a codec. The schema of a signal
 * or answer runs again on replay, so it must return the same result each time.
 */
export interface Schema<Input = unknown, Output = Input> {
  readonly "~standard": {
    readonly version: 1;
    readonly vendor: string;
    readonly validate: (value: unknown) => Verdict<Output> | Promise<Verdict<Output>>;
    readonly types?: { readonly input: Input; readonly output: Output } | undefined;
  };
}

export type SchemaInput<S extends Schema> = NonNullable<S["~standard"]["types"]>["input"];
export type SchemaOutput<S extends Schema> = NonNullable<S["~standard"]["types"]>["output"];

type Verdict<Output> =
  { readonly value: Output; readonly issues?: undefined } | { readonly issues: readonly Issue[] };

interface Issue {
  readonly message: string;
  readonly path?: readonly (PropertyKey | { readonly key: PropertyKey })[] | undefined;
}

const ISO_DATE = /^\d{4}-\d\d-\d\d(T\d\d:\d\d(:\d\d(\.\d+)?)?(Z|[+-]\d\d:\d\d))?$/;

/** By the type that a schema expects, the conversion between a value and its JSON form. */
const CONVERSIONS = new Map<string, (json: unknown) => unknown>([
  ["string", (value) => (types.isDate(value) ? value.toJSON() : value)],
  ["date", (json) => (isIsoDate(json) ? new Date(json) : json)],
  ["bigint", (json) => (Number.isSafeInteger(json) ? BigInt(json as number) : json)],
  ["set", (json) => (Array.isArray(json) ? new Set(json) : json)],
  ["map", (json) => (isRecord(json) ? new Map(Object.entries(json)) : json)],
]);

export function isSchema(value: unknown): value is Schema {
  return typeof (value as Partial<Schema> | null)?.["~standard"]?.validate === "function";
}

export function checkSchema(option: string, value: unknown): void {
  if (value === undefined || isSchema(value)) return;
  throw new TypeError(`${option}: expected a Standard Schema, such as z.object({ … })`);
}

/**
 * Returns the schema's output for a value, or throws `ValidationError`. The result is a promise only
 * if the schema is asynchronous.
 */
export function validate(schema: Schema, value: unknown, name: string): unknown {
  const conclude = (verdict: Verdict<unknown>): unknown => {
    if (!verdict.issues) return verdict.value;
    // Other languages and HTTP clients cannot send a Date, so its JSON form has to do.
    const converted = verdict.issues.reduce(convert, value);
    if (converted !== value) return validate(schema, converted, name);
    throw new ValidationError(
      verdict.issues.map((issue) => ({
        path: pathOf(name, keysOf(issue)),
        message: issue.message,
      })),
    );
  };
  const verdict = schema["~standard"].validate(value);
  return "then" in verdict ? Promise.resolve(verdict).then(conclude) : conclude(verdict);
}

/** `expected` is not in the standard, but Zod and Valibot set it. */
function convert(value: unknown, issue: Issue & { expected?: unknown }): unknown {
  const conversion = CONVERSIONS.get(String(issue.expected).toLowerCase());
  return conversion ? replaceAt(value, keysOf(issue), conversion) : value;
}

/** Returns a copy with one part replaced, or the value itself if that changes nothing. */
export function replaceAt(
  value: unknown,
  [key, ...rest]: Path,
  replace: (part: unknown) => unknown,
): unknown {
  if (key === undefined) return replace(value);
  if (!(value instanceof Map || Array.isArray(value) || isRecord(value))) return value;
  const old = value instanceof Map ? value.get(key) : Reflect.get(value, key);
  const part = replaceAt(old, rest, replace);
  if (Object.is(part, old)) return value;
  if (value instanceof Map) return new Map(value).set(key, part);
  return Array.isArray(value) ? value.with(Number(key), part) : { ...value, [key]: part };
}

function keysOf({ path = [] }: Issue): Path {
  const keys = path.map((segment) => (typeof segment === "object" ? segment.key : segment));
  return keys.map((key) => (typeof key === "number" ? key : String(key)));
}

function isIsoDate(json: unknown): json is string {
  if (typeof json !== "string" || !ISO_DATE.test(json)) return false;
  // `Date` would turn February 30 into a day in March.
  const day = json.slice(0, 10);
  return new Date(day).toJSON()?.startsWith(day) === true;
}
