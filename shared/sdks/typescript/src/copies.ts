// Lets several copies of this package work together in one process, as when a library bundles its own.

/** Returns the process's only value for a key, creating it on first use. */
export function shared<T>(key: string, create: () => T): T {
  const symbol = Symbol.for(`standfast.${key}`);
  if (!(symbol in globalThis)) Object.defineProperty(globalThis, symbol, { value: create() });
  return (globalThis as Record<symbol, unknown>)[symbol] as T;
}

/** Makes `instanceof` accept the instances of the same class in another copy. */
export function brand(type: abstract new (...args: never) => object, name: string): void {
  const symbol = Symbol.for(`standfast.class.${name}`);
  Object.defineProperty(type.prototype, symbol, { value: true });
  Object.defineProperty(type, Symbol.hasInstance, {
    configurable: true,
    value(this: unknown, value: unknown): boolean {
      if (Function.prototype[Symbol.hasInstance].call(this, value)) return true;
      // An application's subclass inherits this method, and must not match its siblings.
      return this === type && typeof value === "object" && value !== null && symbol in value;
    },
  });
}
