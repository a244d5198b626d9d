// Finds the changes of a tool that cannot be recorded, so that its first run can report them.

import type { Capture, Closures } from "./closures.js";
import { difference, entriesOf, isEmpty, isObject } from "./kinds.js";
import { propertyOf } from "./liveness.js";

export const ARROW_ADVICE = "write `const self = this` before the tool, and use `self` in it";

/** Returns the fields of `this` that the task's arrow functions assign to, and that it reads. */
export function invisibleAssignments(closures: Closures): string[] {
  return closures.invisible.flatMap(({ use, tokens, isOwn }) => {
    if (!isOwn || use.changes !== use.path) return [];
    const field = use.path.join(".");
    const text = tokens.filter((it) => it !== "{").join("");
    // A field that is only initialized on demand is initialized again after a restart.
    const forms = [`${field}??=`, `${field}||=`, `if(!${field})${field}=`];
    return forms.some((it) => text.includes(it)) || closures.isUnread({ use, tokens }) ? [] : field;
  });
}

/** Returns a function that lists warnings. Call it once the recorded changes are reverted. */
export function watchLosses(closures: Closures, isLive: (it: object) => boolean): () => string[] {
  closures.followShared();
  const invisible =
    closures.invisible.find((it) => it.use.changes) ?? closures.invisible.find((it) => it.isOwn);
  const watches = closures.captures.map((it) => ({ ...it, hasChanged: watch(it, isLive) }));
  return () => {
    const warnings = watches
      .filter(({ hasChanged }) => hasChanged?.())
      .map(
        ({ use }) =>
          `changed \`${(use.changes ?? use.path).join(".")}\`, which is not the task's own data, ` +
          "so a restart loses the change; keep it in the context, or in an unrecorded() object",
      );
    if (!invisible) return warnings;
    return warnings.concat(
      `uses \`${invisible.use.path.join(".")}\` in an arrow function, so a restart loses any ` +
        `change to it; ${ARROW_ADVICE}`,
    );
  };
}

function watch({ use, value, isOwn, read }: Capture, isLive: (it: object) => boolean) {
  const isData = (it: unknown) => !isObject(it) || !isLive(it);
  const snapshot = () => {
    let target = read && !isOwn ? read() : value;
    for (const key of use.changes?.slice(1) ?? []) {
      if (isObject(target) && isData(target)) target = propertyOf(target, key)?.value;
    }
    return { target, entries: entriesOf(isData(target) && target) };
  };
  if (!use.changes && !read) return undefined;
  const before = snapshot();
  return () => {
    const { target, entries } = snapshot();
    const isSame = Object.is(target, before.target) && isEmpty(difference(before.entries, entries));
    return !isSame && isData(target);
  };
}
