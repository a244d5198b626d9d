// Finds the changes of a tool that cannot be recorded, so that its first run can report them.

import { inspect, types } from "node:util";
import type { Access } from "./access.js";
import {
  type Capture,
  type Closures,
  countEntries,
  exportOf,
  WATCHED_ENTRIES_MAX,
} from "./closures.js";
import { describePath, Inventory } from "./inventory.js";
import { difference, type Entries, entriesOf, fieldsOf, isEmpty, isObject } from "./kinds.js";
import { isContainer, isUnrecorded, propertyOf } from "./liveness.js";
import { isInitializer } from "./variables.js";

const CLIENT_SETTING = /(headers|cookies|defaults|baseUrl|apiKey)$/i;

export const ARROW_ADVICE = "write `const self = this` before the tool, and use `self` in it";

/** Returns the fields of `this` that the task's arrow functions assign to, and that it reads. */
export function invisibleAssignments(closures: Closures): string[] {
  return closures.invisible.flatMap(({ use, tokens, isOwn }) => {
    if (!isOwn || use.changes !== use.path) return [];
    const isHarmless = isInitializer({ use, tokens }) || closures.isUnread({ use, tokens });
    return isHarmless ? [] : use.path.join(".");
  });
}

/** Returns a function that lists warnings. Call it once the recorded changes are reverted. */
export function watchLosses(access: Access, closures: Closures): () => string[] {
  closures.followShared();
  const isLive = (it: object) => access.isLive(it);
  const contents = new Contents(isLive);
  const containers = containersOf(access).map(([name, it]) => ({
    checks: [isContainer(it) ? contents.watch(name, it) : watchSettings(it)],
    warning:
      `changed \`${name}\`, whose class cannot be recorded, so a restart loses the change; ` +
      "use plain data, or wrap it in unrecorded()",
  }));
  const variables = closures.captures.map((it) => {
    const name = (it.use.changes ?? it.use.path).join(".");
    return {
      checks: [watch(it, isLive), it.isOwn ? undefined : contents.watch(name, rootOf(it, isLive))],
      warning:
        `changed \`${name}\`, which is not the task's own data, ` +
        "so a restart loses the change; keep it in the context, or in an unrecorded() object",
    };
  });
  return () =>
    [...containers, ...variables]
      .filter(({ checks }) => checks.some((hasChanged) => hasChanged?.()))
      .map(({ warning }) => warning)
      .concat(...unwatched(closures, contents));
}

/** Returns a warning for each part of the state in which a change would go unnoticed. */
function* unwatched({ invisible, isIncomplete }: Closures, contents: Contents): Iterable<string> {
  const arrow = invisible.find((it) => it.use.changes) ?? invisible.find((it) => it.isOwn);
  if (arrow) {
    yield `uses \`${arrow.use.path.join(".")}\` in an arrow function, so a restart loses any ` +
      `change to it; ${ARROW_ADVICE}`;
  }
  const data = contents.oversized && `too much data through \`${contents.oversized}\``;
  for (const excess of [data, isIncomplete && "too many functions"].filter(Boolean)) {
    yield `reaches ${excess} to check for changes, which a restart would lose; wrap the objects ` +
      "and functions that need no check in unrecorded()";
  }
}

/** Returns the settings that an HTTP client adds to each request. */
function clientSettings(client: object): unknown[] {
  if (types.isProxy(client) || isUnrecorded(client)) return [];
  return [...fieldsOf(client)].filter(([key]) => CLIENT_SETTING.test(String(key)));
}

function watchSettings(client: object): () => boolean {
  const read = () => inspect(clientSettings(client), { depth: 4 });
  const before = read();
  return () => read() !== before;
}

/** Returns the containers and clients among the task's own objects, with their paths. */
function containersOf(access: Access): [string, object][] {
  const found: object[] = [];
  const inventory = new Inventory(access.variables, (it) => {
    const isLive = access.isLive(it);
    if (isLive && (isContainer(it) || clientSettings(it).length > 0)) found.push(it);
    return isLive;
  });
  return found.map((it) => [describePath(inventory.pathOf(it) ?? []), it]);
}

/** Returns the value that the code uses, or whose method it calls. */
function rootOf({ use, value }: Capture, isLive: (it: object) => boolean): unknown {
  let root = value;
  for (const key of use.path.slice(1)) {
    if (!isObject(root) || (isLive(root) && isContainer(root))) break;
    const member = exportOf(root, key) ?? (isLive(root) ? undefined : propertyOf(root, key)?.value);
    if (typeof member === "function") break;
    root = member;
  }
  return root;
}

/** Finds the changes that the source does not show, such as those through an argument or alias. */
class Contents {
  /** The name of the first value that is not watched in full. */
  oversized: string | undefined;
  private readonly seen = new Set<object>();
  private entriesLeft = WATCHED_ENTRIES_MAX;

  constructor(private readonly isLive: (it: object) => boolean) {}

  /** Returns a function that tells whether anything in `root` has changed. */
  watch(name: string, root: unknown): () => boolean {
    const { seen, isLive } = this;
    const snapshots: { before: Entries; read: () => Entries }[] = [];
    const queue = [root];
    for (const object of queue) {
      if (!isObject(object) || seen.has(object)) continue;
      seen.add(object);
      const isData = !isLive(object);
      if (!isData && !isContainer(object)) continue;
      const count = countEntries(object);
      if (count > this.entriesLeft) {
        this.oversized ??= name;
        break;
      }
      this.entriesLeft -= count;
      const read = () => (isData ? entriesOf(object) : new Map(fieldsOf(object)));
      const before = read();
      snapshots.push({ before, read });
      for (const value of before.values()) queue.push(value);
      for (const key of before.keys()) if (isObject(key)) queue.push(key);
    }
    return () =>
      snapshots.some(({ before, read }) => {
        const { drop, set } = difference(before, read());
        return drop.length > 0 || set.some(([, it]) => !isObject(it) || !isLive(it));
      });
  }
}

function watch(
  { use, tokens, value, isOwn, isAssigned, read }: Capture,
  isLive: (it: object) => boolean,
) {
  const isData = (it: unknown) => !isObject(it) || !isLive(it);
  const snapshot = () => {
    let target = isAssigned && read && (!isOwn || !isData(read())) ? read() : value;
    for (const key of use.changes?.slice(1) ?? []) {
      if (isObject(target) && isData(target)) target = propertyOf(target, key)?.value;
    }
    return { target, entries: entriesOf(isData(target) && target) };
  };
  if (!use.changes && !isAssigned) return undefined;
  const before = snapshot();
  return () => {
    const { target, entries } = snapshot();
    const isSame = Object.is(target, before.target) && isEmpty(difference(before.entries, entries));
    // A connection that is opened on demand is opened again after a restart.
    const isLazy =
      before.target == null && (!isOwn || !isAssigned || isInitializer({ use, tokens }));
    return !isSame && (isData(target) || !isLazy);
  };
}
