// Lists the objects that can be reached from a call's variables, with their paths and contents.

import { accessor } from "../../values/unpack.js";
import { type Entries, entriesOf, isObject } from "./kinds.js";

/** A key, or the position of an entry and which of its halves is meant. */
type Segment = string | number | [position: number, half: 0 | 1];
/** It starts with the name of a variable. */
export type Path = Segment[];

export class Inventory {
  /** The entries that each own object had. Others have only a path. */
  readonly contents = new Map<object, Entries>();
  private readonly places = new Map<object, { parent: object; segment: Segment }>();

  constructor(variables: Entries, isOwn: (value: object) => boolean) {
    this.contents.set(variables, variables);
    for (const [parent, entries] of this.contents) {
      const visit = (value: unknown, segment: Segment) => {
        if (!isObject(value) || this.places.has(value)) return;
        this.places.set(value, { parent, segment });
        if (isOwn(value)) this.contents.set(value, entriesOf(value));
      };
      let position = 0;
      for (const [key, value] of entries) {
        if (isObject(key)) visit(key, [position, 0]);
        visit(value, isName(key) ? key : [position, 1]);
        position++;
      }
    }
    this.contents.delete(variables);
  }

  pathOf(value: object): Path | undefined {
    const place = this.places.get(value);
    return place && [...(this.pathOf(place.parent) ?? []), place.segment];
  }

  /** Returns the value that an object had under a key. */
  entry(object: object, key: unknown): { value: unknown; path: Path } | undefined {
    const [path, entries] = [this.pathOf(object), this.contents.get(object)];
    if (!path || !entries?.has(key) || !isName(key)) return undefined;
    return { value: entries.get(key), path: [...path, key] };
  }
}

/** Returns a function that lists the values along a path. It reads each object only once. */
export function pathReader(variables: Entries): (path: Path) => unknown[] {
  const contents = new Map<unknown, Entries>();
  return (path) => {
    let value: unknown = variables;
    return path.map((segment) => {
      const entries = contents.get(value) ?? entriesOf(value);
      contents.set(value, entries);
      value = Array.isArray(segment)
        ? [...entries][segment[0]]?.[segment[1]]
        : entries.get(segment);
      return value;
    });
  };
}

export function describePath([variable, ...rest]: Path): string {
  return variable + rest.map((it) => accessor(Array.isArray(it) ? it[0] : it)).join("");
}

function isName(key: unknown): key is string | number {
  return typeof key === "string" ? key.isWellFormed() : Number.isFinite(key);
}
