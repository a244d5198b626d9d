// Loads the `ws` package, whether the SDK is installed or bundled.

import { createRequire } from "node:module";
import type { WebSocket } from "ws";

type Library = typeof WebSocket | undefined;

let library: Promise<Library> | undefined;

/** Returns the WebSocket class, or `undefined` if `ws` cannot be loaded. */
export function loadWebSocket(): Promise<Library> {
  library ??= Promise.resolve(installed() ?? bundled());
  return library;
}

function installed(): Library {
  try {
    return createRequire(import.meta.url)("ws").WebSocket;
  } catch {
    return undefined;
  }
}

/**
 * `ws` is CommonJS. Inside an ESM bundle it needs a global `require` for Node's built-in modules, so
 * one is provided while it loads. The `try` also lets bundlers continue if `ws` is missing.
 */
async function bundled(): Promise<Library> {
  const globals: { require?: unknown } = globalThis;
  const lacksRequire = !("require" in globals);
  try {
    if (lacksRequire) globals.require = createRequire(process.execPath);
    return (await import("ws")).WebSocket;
  } catch {
    return undefined;
  } finally {
    if (lacksRequire) delete globals.require;
  }
}
