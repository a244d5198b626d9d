// Stores values as a table of nodes, which keeps their types, cycles and shared references.

import { types } from "node:util";
import { decode } from "../../codec.js";
import { codecOf } from "../../values/codecs.js";
import { packExact } from "../../values/pack.js";
import { temporalTypeOf } from "../../values/temporal.js";
import { isRecord, unpack } from "../../values/unpack.js";
import type { Classes } from "./classes.js";
import type { Inventory, Path } from "./inventory.js";
import {
  applyEdit,
  difference,
  type Edit,
  type Entries,
  entriesOf,
  isObject,
  isPrivate,
  KINDS,
  kindOf,
} from "./kinds.js";

/** A shorter string is stored whole rather than as an extension of the old one. */
const EXTENDED_CHARS_MIN = 64;

const PACKED = "packed";

/** A primitive, or the index of a node. */
export type Item = null | boolean | number | string | [number];

export interface StoredEdit {
  drop?: Item[];
  set?: [Item, Item][];
}

export interface Node extends StoredEdit {
  /** Without a type, the node is the existing value at `from`. With one, it starts as its copy. */
  type?: string;
  from?: Path;
  class?: string;
  /** The value of a primitive, or the JSON of one that a codec has packed. */
  text?: string;
  /** The length of a typed array. */
  size?: number;
}

/** Its message completes the sentence "the value …". */
export class Unrecordable extends Error {}

const PRIMITIVES = new Map<unknown, (text: string, old: unknown) => unknown>([
  ["undefined", () => undefined],
  ["number", (text) => Number(text)],
  ["bigint", (text) => BigInt(text)],
  ["string", (text, old) => `${old ?? ""}${JSON.parse(text)}`],
]);

export interface WriterOptions {
  classes: Classes;
  /** The objects that the reader has too. */
  known?: Inventory;
  isData(value: object): boolean;
  /** Whether a copy cannot stand in for an object, because a module's variable holds it too. */
  isOuterValue?(value: object): boolean;
}

export class GraphWriter {
  readonly nodes: Node[] = [];
  /** By object, the index of its node. */
  readonly indexes = new Map<object, number>();

  constructor(private readonly options: WriterOptions) {}

  /** `old` is the known object whose entries the edit changes. */
  edit(target: object, { drop, set }: Edit, old?: object): StoredEdit {
    const entries = set.map(([key, value]): [Item, Item] => {
      if (isPrivate(target, key)) throw new Unrecordable(`has the private field ${key}`);
      return [this.item(key), this.item(value, old && this.options.known?.entry(old, key))];
    });
    return {
      ...(drop.length > 0 && { drop: drop.map((key) => this.item(key)) }),
      ...(entries.length > 0 && { set: entries }),
    };
  }

  /** `old` is the value that this one replaces, and often extends. */
  item(value: unknown, old?: { value: unknown; path: Path }): Item {
    if (isObject(value)) return [this.indexes.get(value) ?? this.object(value, old?.value)];
    if (typeof value === "symbol") throw new Unrecordable("contains a symbol");
    if (typeof value !== "string") {
      const text = Object.is(value, -0) ? "-0" : String(value);
      return isJsonPrimitive(value) ? value : this.add({ type: typeof value, text });
    }
    const start = typeof old?.value === "string" ? old.value : "";
    if (old && start.length >= EXTENDED_CHARS_MIN && value.startsWith(start)) {
      const text = JSON.stringify(value.slice(start.length));
      return this.add({ type: "string", from: old.path, text });
    }
    return value.isWellFormed() ? value : this.add({ type: "string", text: JSON.stringify(value) });
  }

  private add(node: Node): [number] {
    return [this.nodes.push(node) - 1];
  }

  private object(value: object, old: unknown): number {
    const from = this.options.known?.pathOf(value);
    const node: Node = from ? { from } : this.typeOf(value);
    if (!from && !temporalTypeOf(value) && this.options.isOuterValue?.(value)) {
      throw new Unrecordable(
        "contains the object of a module's variable, and a replay would get a copy; store " +
          "structuredClone(object) or a key, or assign the object in the task's own code",
      );
    }
    const [index] = this.add(node);
    this.indexes.set(value, index);
    if (!from && node.type !== PACKED) Object.assign(node, this.content(value, old));
    return index;
  }

  private typeOf(value: object): Node {
    if (codecOf(value) || temporalTypeOf(value)) return { type: PACKED, text: packed(value) };
    const kind = kindOf(value);
    const prototype = Object.getPrototypeOf(value);
    const name = prototype?.constructor?.name || "an anonymous class";
    if (!kind || !this.options.isData(value)) {
      throw new Unrecordable(`contains an instance of ${name}, which is not data`);
    }
    const node = { type: kind.name, ...(types.isTypedArray(value) && { size: value.length }) };
    if (isRecord(value) || name === kind.name) return node;
    if (this.options.classes.nameOf(prototype)) return { ...node, class: name };
    throw new Unrecordable(`contains an instance of ${name}, which needs registerCodec()`);
  }

  private content(value: object, old: unknown): Node {
    const { known } = this.options;
    const entries = entriesOf(value);
    if (kindOf(value)?.name === "Object" && Reflect.ownKeys(value).length > entries.size) {
      throw new Unrecordable("has a getter or a hidden property");
    }
    const isCopyable = (isRecord(old) || Symbol.iterator in value) && kindOf(old) === kindOf(value);
    const before = isCopyable ? known?.contents.get(old as object) : undefined;
    const edit = before && difference(before, entries);
    if (!edit || edit.drop.length > entries.size - edit.set.length) {
      return this.edit(value, { drop: [], set: [...entries] });
    }
    return { from: known?.pathOf(old as object) as Path, ...this.edit(value, edit, old as object) };
  }
}

export class GraphReader {
  private readonly values = new Map<number, unknown>();

  constructor(
    private readonly nodes: Node[],
    private readonly classes: Classes,
    private readonly resolve?: (path: Path) => unknown,
  ) {}

  edit({ drop = [], set = [] }: StoredEdit): Edit {
    return {
      drop: drop.map((key) => this.item(key)),
      set: set.map(([key, value]) => [this.item(key), this.item(value)]),
    };
  }

  item(item: Item): unknown {
    if (!Array.isArray(item)) return item;
    const [index] = item;
    if (this.values.has(index)) return this.values.get(index);
    const node = this.nodes[index] ?? {};
    const old = node.from && this.resolve?.(node.from);
    if (!node.type) return old;
    const primitive = PRIMITIVES.get(node.type);
    if (primitive) return primitive(node.text ?? "", old);
    if (node.type === PACKED) return this.values.getOrInsert(index, unpacked(node.text ?? ""));
    const value = this.create(node, entriesOf(old));
    this.values.set(index, value);
    applyEdit(value, this.edit(node));
    return value;
  }

  private create({ type, size = 0, class: name }: Node, entries: Entries): object {
    const value = KINDS.find((kind) => kind.name === type)?.create(size);
    const prototype = name && this.classes.prototypeOf(name);
    if (!value || (name && !prototype)) {
      throw new Unrecordable(
        `needs the class ${name ?? type}, which is missing from the option \`classes\``,
      );
    }
    applyEdit(value, { drop: [], set: [...entries] });
    return prototype ? Object.setPrototypeOf(value, prototype) : value;
  }
}

function packed(value: object): string {
  try {
    return packExact(value, "value").json;
  } catch (error) {
    throw new Unrecordable(`has a value that its codec refuses (${(error as Error).message})`);
  }
}

function unpacked(json: string): unknown {
  try {
    return unpack(decode(json), "value");
  } catch (error) {
    throw new Unrecordable(`cannot be read (${(error as Error).message})`);
  }
}

export function isJsonPrimitive(value: unknown): value is null | boolean | number | string {
  if (typeof value === "number") return Number.isFinite(value) && !Object.is(value, -0);
  if (typeof value === "string") return value.isWellFormed();
  return value === null || typeof value === "boolean";
}
