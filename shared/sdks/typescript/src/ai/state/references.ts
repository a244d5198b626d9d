// Names the objects outside the task that a tool's code refers to, such as a module's agents.

import { isRecord } from "../../values/unpack.js";
import type { Access } from "./access.js";
import { countEntries, exportOf } from "./closures.js";
import { Inventory } from "./inventory.js";
import { type Entries, isObject } from "./kinds.js";

/** Starts the name of such a variable in a path. */
export const OUTER = "(outer) ";
/** Bounds the search, which every attempt makes. */
const ENTRIES_MAX = 2000;

/** Leaves out ambiguous names, and variables that the tool changes, which a new process lacks. */
export function outerVariables({ closures }: Access): Entries {
  closures?.followShared();
  const variables: Entries = new Map();
  for (const { use, value, isOwn } of closures?.captures ?? []) {
    if (isOwn && typeof value !== "function") continue;
    const [variable, member = ""] = use.path;
    const exported = isObject(value) ? exportOf(value, member) : undefined;
    const [name, object] = exported ? [OUTER + member, exported] : [OUTER + variable, value];
    const isAmbiguous = variables.has(name) && variables.get(name) !== object;
    variables.set(name, isAmbiguous || use.changes ? undefined : object);
  }
  return variables;
}

export function outerInventory(access: Access): Inventory {
  let entries = 0;
  return new Inventory(outerVariables(access), (it) => {
    if (access.isLive(it) || !isRecord(it)) return true;
    entries += countEntries(it);
    return entries > ENTRIES_MAX;
  });
}
