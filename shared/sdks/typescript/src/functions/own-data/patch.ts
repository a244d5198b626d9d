// The stored form of a call's changes to its task's data.

import { deflateSync, inflateSync } from "node:zlib";
import { digest } from "../identity.js";
import type { Classes } from "./classes.js";
import { GraphReader, GraphWriter, type Node, type StoredEdit, Unrecordable } from "./graph.js";
import { describePath, type Inventory, type Path } from "./inventory.js";
import { difference, type Edit, type Entries, entriesOf, isEmpty, isObject } from "./kinds.js";
import { isConnection, isData, isOuterValue } from "./ownership.js";

export interface Patch {
  /** `was` is the `baseOf` the edit, and `refused` says why it could not be stored. */
  edits?: (StoredEdit & { at: Path; was?: string; refused?: string })[];
  nodes?: Node[];
  /** The task's variables to which the call has assigned. No replay can set them. */
  reassigned?: string[];
  /** From earlier versions: one of those that the task needed. */
  lost?: string;
  /** The calls whose changes it builds on, unless the code had received those before making it. */
  after?: string[];
  /** The calls that were running too, and may have made some of these changes. */
  alongside?: string[];
  /** All of the above, in a form that the server hides if the task has sensitive values. */
  context_changes?: string;
}

/** By object that a call has added to the task's data, the copy that a replay gets. */
export type Copies = ReadonlyMap<unknown, unknown>;

/**
 * Compares the objects of an inventory with their contents now. `readCopies` resolves the patch's
 * paths, so it needs the old state.
 */
export function writePatch(
  before: Inventory,
  classes: Classes,
): { patch: Patch; readCopies(read: (path: Path) => unknown[]): Copies } {
  const writer = new GraphWriter({ classes, known: before, isData, isOuterValue });
  const edits: Patch["edits"] = [];
  for (const [object, old] of before.contents) {
    const edit = withoutConnections(difference(old, entriesOf(object)), old, before);
    if (isEmpty(edit)) continue;
    const at = before.pathOf(object) as Path;
    try {
      edits.push({ at, was: baseOf(old, edit), ...writer.edit(object, edit, object) });
    } catch (error) {
      if (!(error instanceof Unrecordable)) throw error;
      edits.push({ at, refused: error.message });
    }
  }
  const { nodes, indexes } = writer;
  return {
    patch: { ...(edits.length > 0 && { edits }), ...(nodes.length > 0 && { nodes }) },
    readCopies(read) {
      const reader = new GraphReader(nodes, classes, (path) => read(path).at(-1));
      const added = [...indexes].filter(([, index]) => nodes[index]?.type);
      return new Map(added.map(([object, index]) => [object, reader.item([index])]));
    },
  };
}

/**
 * Returns each edit with its object. Paths refer to the old state, so apply them only afterwards.
 * Throws `Unrecordable` if the code lacks an object or a class.
 */
export function readPatch(
  { edits = [], nodes = [] }: Patch,
  read: (path: Path) => unknown[],
  classes: Classes,
  isOwn: (value: unknown) => boolean,
): {
  at: Path;
  object: object;
  edit: Edit;
  was: string | undefined;
  refused: string | undefined;
}[] {
  const resolve = (path: Path) => {
    const value = read(path).at(-1);
    if (value !== undefined) return value;
    throw new Unrecordable(`needs ${describePath(path)}, which this code does not have`);
  };
  const reader = new GraphReader(nodes, classes, resolve);
  return edits
    .filter(({ at }) => read(at).every(isOwn))
    .map(({ at, was, refused, ...stored }) => ({
      at,
      was,
      refused,
      object: resolve(at) as object,
      edit: reader.edit(stored),
    }));
}

/** Digests the primitive values that an edit replaces, such as the length of an array. */
export function baseOf(before: Entries, { drop, set }: Edit): string {
  const values = [...drop, ...set.map(([key]) => key)].map((key) => before.get(key));
  return digest(values.map((it) => (isObject(it) ? "" : String(it))).join("\0"), 8, "base64url");
}

/** Replaces changes that do not fit beside an error with the reason to refuse them. */
export function tooLarge(patch: Patch): Patch {
  const at = revealed(patch).edits?.[0]?.at ?? [];
  return { edits: [{ at, refused: "is too large to store with an exception" }] };
}

export function hidden(patch: Patch): Patch {
  return { context_changes: deflateSync(JSON.stringify(patch)).toString("base64") };
}

export function revealed(patch: Patch): Patch {
  const text = patch.context_changes;
  return text ? JSON.parse(inflateSync(Buffer.from(text, "base64")).toString()) : patch;
}

/** A connection that the code opens on demand stays in place, and a replay does without it. */
function withoutConnections({ drop, set }: Edit, old: Entries, known: Inventory): Edit {
  const isOpened = ([key, value]: [unknown, unknown]) =>
    old.get(key) == null && isConnection(value) && !known.pathOf(value as object);
  return { drop, set: old.has("length") ? set : set.filter((it) => !isOpened(it)) };
}
