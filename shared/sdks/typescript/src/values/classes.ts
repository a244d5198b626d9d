// Finds the classes of an object without running its code.

import { types } from "node:util";

/** Returns the prototypes of an object's classes. */
export function classesOf(value: object): object[] {
  const prototype = Object.getPrototypeOf(value);
  if (prototype === null || types.isProxy(prototype)) return prototype ? [{}] : [];
  const isRoot = Object.getPrototypeOf(prototype) === null && "isPrototypeOf" in prototype;
  return isRoot ? [] : [prototype, ...classesOf(prototype)];
}
