// Names the version of the code that a worker runs.

import { createHash } from "node:crypto";
import { readFileSync } from "node:fs";
import { dirname, resolve } from "node:path";
import { fileURLToPath } from "node:url";

const VARIABLE = "STANDFAST_BUILD";
const DIGEST_CHARS = 12;
/** Bounds the files that are read at startup. */
const FILES_MAX = 5000;
/** A relative specifier after `from`, `import` or `require`. */
const IMPORT = /\b(?:from|import|require)\s*\(?\s*["'](\.{1,2}\/[^"'\n]*)["']/g;
const SUFFIXES = ["", ".ts", ".tsx", ".js", "/index.ts", "/index.js"];

/** Returns the build that the option or the environment names, if any. */
export function chosenBuild(build: string | undefined): string | undefined {
  const given = build ?? (process.env[VARIABLE]?.trim() || undefined);
  if (given === undefined || (typeof given === "string" && /^[!-~]{1,128}$/.test(given))) {
    return given;
  }
  const name = build === undefined ? VARIABLE : "build";
  throw new TypeError(
    `${name}: expected 1 to 128 ASCII characters without spaces, found ${JSON.stringify(given)}`,
  );
}

/** The code that a worker's definitions come from. */
export class Sources {
  private readonly files = new Set<string>();
  private readonly functions: unknown[] = [];

  /** Adds a function, and the file that has passed it to `callee`. */
  add(code: unknown, callee: (...args: never) => unknown): void {
    this.functions.push(code);
    const file = fileOfCaller(callee);
    if (file) this.files.add(file.startsWith("file:") ? fileURLToPath(file) : file);
  }

  /** Replaces its contents with those of an app, whose functions the SDK has wrapped. */
  replaceWith(other: Sources): void {
    this.files.clear();
    for (const file of other.files) this.files.add(file);
    this.functions.splice(0, Infinity, ...other.functions);
  }

  /**
   * Hashes the functions, their files, and the files that those import by a relative path. Paths are
   * left out, so that the same code has the same build on every machine.
   */
  digest(): string {
    const digests = new Set(this.functions.map((code) => sha256(String(code))));
    const paths = new Set(this.files);
    for (const path of paths) {
      const { file, text } = read(path) ?? {};
      if (file === undefined || text === undefined) continue;
      digests.add(sha256(text));
      for (const [, specifier = ""] of text.matchAll(IMPORT)) {
        if (paths.size < FILES_MAX) paths.add(resolve(dirname(file), specifier));
      }
    }
    return sha256([...digests].sort().join()).slice(0, DIGEST_CHARS);
  }
}

function fileOfCaller(callee: (...args: never) => unknown): string | null | undefined {
  const { prepareStackTrace } = Error;
  const holder: { stack?: string | null } = {};
  Error.prepareStackTrace = (_, frames) => frames[0]?.getFileName();
  try {
    Error.captureStackTrace(holder, callee);
    return holder.stack;
  } finally {
    Error.prepareStackTrace = prepareStackTrace;
  }
}

function sha256(text: string): string {
  return createHash("sha256").update(text).digest("hex");
}

/** Reads the file that an import names. TypeScript sources are imported as `.js`. */
function read(path: string): { file: string; text: string } | undefined {
  const source = path.replace(/\.([cm]?)js$/, ".$1ts");
  for (const file of [...SUFFIXES.map((suffix) => path + suffix), source]) {
    try {
      return { file, text: readFileSync(file, "utf8") };
    } catch {
      // Another suffix may exist.
    }
  }
  return undefined;
}
