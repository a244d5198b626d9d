// The option `sensitive`.

/**
 * Masks values in the console, CLI, logs and events: `true` for all, or the names of fields at any
 * depth of `T`. `"args"` stands for the whole input, and `"result"` for the whole result.
 *
 * In a definition, a name that the input and result types lack is a compile error. A task's names
 * also apply to its calls. For a field that only those have, write `["iban"] as string[]`.
 *
 * `result()`, `state()` and `journal()` throw rather than return a masked value, unless the token
 * has the role `auditor` or `admin`. In its own output, a worker omits the task's error messages
 * and the `console` lines of sensitive steps. In other lines, it masks the values that it has seen.
 */
export type Sensitive<T = unknown> =
  boolean | readonly ("args" | "result" | FieldName<T>)[] | Unchecked;

/** Matches the type `string[]`, as in shared options, but no literal with an item. */
type Unchecked = readonly string[] & { readonly 0?: never };

type Scalar = Date | URL | ArrayBuffer | ArrayBufferView | ((...args: never) => unknown);

/** `Path` has the enclosing types. Any name is allowed if a type is unknown or very deep. */
type FieldName<T, Path extends unknown[] = []> = unknown extends T
  ? string
  : T extends Scalar
    ? never
    : T extends object
      ? true extends IsSame<Path[number], T>
        ? never
        : Path["length"] extends 8
          ? string
          : NameIn<T, [...Path, T]>
      : never;

type IsSame<A, B> = A extends B ? ([B, keyof B] extends [A, keyof A] ? true : never) : never;

type NameIn<T, Path extends unknown[]> =
  T extends ReadonlyMap<infer Key, infer Value>
    ? (Key & string) | FieldName<Value, Path>
    : T extends Iterable<infer Item>
      ? FieldName<Item, Path>
      : [keyof T] extends [never]
        ? string
        : (keyof T & string) | FieldName<T[keyof T], Path>;

/** Stands for `true` in a list of names. */
export const EVERYTHING = "*";
/** The names that stand for a whole value. */
export const PARTS = ["args", "result"];

export function sensitiveNames(option: unknown): string[] {
  if (typeof (option ?? false) === "boolean") return option ? [EVERYTHING] : [];
  const names = [option].flat();
  if (names.every((it) => typeof it === "string" && /^[^./,]+$/.test(it))) return names as string[];
  throw new TypeError('sensitive: expected true, or field names without a path, such as ["card"]');
}

/** Combines the option of a definition and a call, so that a call cannot expose a value. */
export function mergeSensitive(...options: object[]): { sensitive?: Sensitive } {
  if (!options.some((it) => Reflect.has(it, "sensitive"))) return {};
  const names = new Set(options.flatMap((it) => sensitiveNames(Reflect.get(it, "sensitive"))));
  return names.size === 0 ? {} : { sensitive: names.has(EVERYTHING) || [...names] };
}

/** Returns the names that also have a meaning in other steps. */
export function fieldNames(...options: object[]): string[] {
  const names = options.flatMap((it) => sensitiveNames(Reflect.get(it, "sensitive")));
  return names.filter((it) => it !== EVERYTHING && !PARTS.includes(it));
}

/** Rejects the name of a parameter. It is not part of the input, and so would mask nothing. */
export function checkSensitive(
  option: unknown,
  body: (...args: never) => unknown,
  fields: string[] = [],
): void {
  for (const name of sensitiveNames(option)) {
    if ([...PARTS, ...fields].includes(name) || !leadingParameters(body).includes(name)) continue;
    throw new TypeError(
      `sensitive: "${name}" is a parameter, but only fields have names; use "args" for the whole ` +
        "input, or rename the parameter if you mean a field",
    );
  }
}

/** Returns the names of a function's parameters, up to its first pattern or default. */
function leadingParameters(body: (...args: never) => unknown): string[] {
  const head = /^(?:async\s+)?([\w$]+)\s*=>|^[^(]*\(([\w$,\s]*)/.exec(String(body));
  return (head?.[1] ?? head?.[2] ?? "").split(",").map((it) => it.trim());
}
