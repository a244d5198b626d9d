// Stores a tool's result as readable JSON, and beside it the values that JSON cannot express.

import { copy, pathOf } from "../codec.js";
import { fingerprint } from "../functions/identity.js";
import type { Classes } from "../functions/own-data/classes.js";
import {
  GraphReader,
  GraphWriter,
  type Item,
  isJsonPrimitive,
  type Node,
  Unrecordable,
} from "../functions/own-data/graph.js";
import { type Path as DataPath, describePath } from "../functions/own-data/inventory.js";
import { applyEdit, kindOf } from "../functions/own-data/kinds.js";
import { isData } from "../functions/own-data/ownership.js";
import type { Patch } from "../functions/own-data/patch.js";
import { codecOf } from "../values/codecs.js";
import { isAnnotated, isRecord } from "../values/unpack.js";

/** The server stores 64 levels, and a result is nested in the next model call. */
const DEPTH_MAX = 48;

type Path = (string | number)[];

/** The field `$typescript` of a stored result. */
export interface Annotations {
  /** The values whose JSON form is at each path. */
  exact?: [Path, Item, Node[]][] | undefined;
  /** From earlier versions: the same for objects such as agents, with the JSON's fingerprint. */
  live?: [Path, DataPath, string][] | undefined;
  changes?: Patch | undefined;
  /** The values that a generator has yielded before its last one, in their stored form. */
  preliminary?: unknown[] | undefined;
}

/** Returns the stored form of a value. Throws `Unrecordable` if a part of it would lose its type. */
export function storeResult(result: unknown, classes: Classes): unknown {
  const exact: Annotations["exact"] = [];
  const json = mapLeaves(result, (value, path) => {
    const writer = new GraphWriter({ classes, isData });
    try {
      // `toJSON` may be there to hide a credential, which its fields would reveal.
      if (hasToJson(value) && kindOf(value)?.name === "Object" && !codecOf(value as object)) {
        throw new Unrecordable("has a toJSON method, and so needs registerCodec()");
      }
      exact.push([path, writer.item(value), writer.nodes]);
    } catch (error) {
      if (error instanceof Unrecordable)
        error.message = `${pathOf("output", path)} ${error.message}`;
      throw error;
    }
    return leafJson(value);
  });
  return exact.length > 0 || isAnnotated(json) ? { $value: json, $typescript: { exact } } : json;
}

export function annotate(stored: unknown, more: Annotations): unknown {
  if (Object.values(more).every((it) => it === undefined)) return stored;
  const $value = isAnnotated(stored) ? stored.$value : stored;
  return { $value, $typescript: { ...annotationsOf(stored), ...more } };
}

export function annotationsOf(stored: unknown): Annotations {
  return isAnnotated(stored) ? stored.$typescript : {};
}

/** Throws `Unrecordable` if the code lacks one of its classes or objects. */
export function readResult(
  stored: unknown,
  classes: Classes,
  resolve?: (path: DataPath) => unknown,
): unknown {
  if (!isAnnotated(stored)) return stored;
  const root = { result: structuredClone(stored.$value) };
  const replace = (path: Path, value: unknown, expected: string) => {
    const keys = ["result", ...path];
    const key = keys.pop() as string;
    const holder = keys.reduce(ownField, root);
    // An operator's correction of the JSON takes precedence.
    const isCurrent = expected === fingerprint("", ownField(holder, key) ?? null);
    if (isCurrent) applyEdit(holder as object, { drop: [], set: [[key, value]] });
  };
  for (const [path, reference, expected] of annotationsOf(stored).live ?? []) {
    const value = resolve?.(reference);
    if (!value) throw new Unrecordable(`refers to ${describePath(reference)}, which is missing`);
    replace(path, value, expected);
  }
  for (const [path, item, nodes] of annotationsOf(stored).exact ?? []) {
    const value = new GraphReader(nodes, classes).item(item);
    replace(path, value, fingerprint("", leafJson(value) ?? null));
  }
  return root.result;
}

/** Returns any value as JSON that the server accepts. */
export function jsonOf(value: unknown): unknown {
  return mapLeaves(value, leafJson);
}

/** Copies arrays and object literals, and converts all other values that are not JSON. */
function mapLeaves(root: unknown, convert: (value: unknown, path: Path) => unknown): unknown {
  const ancestors = new Set<unknown>();
  const path: Path = [];
  const child = (value: unknown, key: string | number) => {
    path.push(key);
    const json = visit(value);
    path.pop();
    return json;
  };
  const visit = (value: unknown): unknown => {
    if (isJsonPrimitive(value)) return value;
    const isContainer = (Array.isArray(value) || isRecord(value)) && !hasToJson(value);
    if (!isContainer || ancestors.has(value) || path.length > DEPTH_MAX) {
      return convert(value, [...path]);
    }
    ancestors.add(value);
    const field = ([key, it]: [string, unknown]) => [
      key.toWellFormed(),
      child(it, key.toWellFormed()),
    ];
    const json = Array.isArray(value)
      ? Array.from(value, child)
      : Object.fromEntries(Object.entries(value).map(field));
    ancestors.delete(value);
    return json;
  };
  return visit(root) ?? null;
}

function leafJson(value: unknown): unknown {
  try {
    return value === undefined ? value : copy(value, "output");
  } catch {
    return asModelSees(value);
  }
}

function asModelSees(value: unknown): unknown {
  const storable = (_: string, it: unknown) =>
    typeof it === "string" || typeof it === "bigint" ? String(it).toWellFormed() : it;
  try {
    const text = JSON.stringify(value, storable);
    return text === undefined ? text : copy(JSON.parse(text), "output");
  } catch {
    return null; // It is circular, so only `toModelOutput` can pass it to a model.
  }
}

function hasToJson(value: unknown): boolean {
  return typeof (value as { toJSON?: unknown } | undefined)?.toJSON === "function";
}

function ownField(holder: unknown, key: string | number): unknown {
  return Object.getOwnPropertyDescriptor(Object(holder), key)?.value;
}
