// Finds the `standfast` command that tests run.

import { createRequire } from "node:module";
import { resolve } from "node:path";
import { ConfigurationError } from "../errors.js";

export const SERVER_PACKAGE = `standfast-server-${process.platform}-${process.arch}`;

export function findBinary(given = process.env.STANDFAST_BINARY): string {
  if (given) return given.includes("/") ? resolve(given) : given;
  try {
    return createRequire(resolve("package.json")).resolve(`${SERVER_PACKAGE}/standfast`);
  } catch {
    return "standfast";
  }
}

export function notFound(binary: string, cause: unknown): Error {
  return new ConfigurationError(
    `the server \`${binary}\` could not be started; install the package ${SERVER_PACKAGE}, ` +
      "or set STANDFAST_BINARY to the path of the `standfast` command",
    { cause },
  );
}

/** Omits the settings that are meant for another server. */
export function serverEnvironment(): NodeJS.ProcessEnv {
  return Object.fromEntries(
    Object.entries(process.env).filter(([name]) => !name.startsWith("STANDFAST_")),
  );
}
