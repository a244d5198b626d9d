// Keeps sensitive values out of a worker's own output. The server masks what it stores.

import { inspect } from "node:util";
import { copy } from "../codec.js";
import { EVERYTHING, PARTS, sensitiveNames } from "../values/sensitive.js";
import { MASK } from "../values/unpack.js";
import { describe } from "./diagnostics.js";

/** Shorter values would match unrelated text, so they are only masked beside their field's name. */
const TEXT_CHARS_MIN = 4;
const WITHHELD = "(its message is omitted here, because it may have sensitive values)";

/** The sensitive values that one function or attempt has seen. */
export class Masker {
  /** Covers the errors that cannot be traced to an attempt. */
  static readonly process = new Masker();

  private isSensitive = false;
  /** The names of the function or attempt, which also apply to its calls. */
  private readonly names = new Set<string>();
  private readonly texts = new Set<string>();

  /** Adds the input of a function or attempt, with each `sensitive` option that applies to it. */
  addInput(input: unknown, ...options: unknown[]): void {
    if (!options.some(Boolean)) return;
    const names = options.flatMap(sensitiveNames);
    for (const name of names) if (!PARTS.includes(name)) this.names.add(name);
    this.add("args", input, names);
  }

  /** Adds the arguments or result of a call. */
  add(part: "args" | "result", value: unknown, option: unknown): void {
    if (!option && this.names.size === 0) return;
    this.isSensitive = Masker.process.isSensitive = true;
    const names = [...this.names, ...sensitiveNames(option)];
    this.collect(part, copy(value, part), names, names.includes(EVERYTHING));
  }

  /** Masks a line that the application has logged. */
  mask(line: string): string {
    const found = [...this.texts].filter((text) => line.includes(text));
    found.sort((one, other) => other.length - one.length);
    return found.reduce((masked, text) => masked.replaceAll(text, MASK), line);
  }

  /** Omits the message, which can quote part of a value, or a result that was never returned. */
  error(text: string, type?: string | null): string {
    if (!this.isSensitive) return text;
    const frames = text.match(/\n {4}at .*:\d+:\d+\)?$/gm) ?? [];
    return `${type ?? "error"} ${WITHHELD}${this.mask(frames.join(""))}`;
  }

  exception(error: unknown): string {
    const { stack, type } = describe(error);
    return this.error(stack, type);
  }

  private collect(name: string, value: unknown, names: string[], isInside: boolean): void {
    const isMarked = isInside || names.includes(name);
    if (value === null || value === "" || name === "$types") return;
    if (typeof value === "object") {
      for (const [key, item] of Object.entries(value)) {
        this.collect(Array.isArray(value) ? name : key, item, names, isMarked);
      }
    } else if (isMarked) for (const text of formsOf(name, value)) this.texts.add(text);
  }
}

/** Returns the ways in which a log may show a scalar. */
function formsOf(name: string, value: unknown): string[] {
  const text = String(value);
  const quoted = [JSON.stringify(text), inspect(text, { breakLength: Infinity })];
  if (text.length < TEXT_CHARS_MIN || typeof value === "boolean") {
    const labels = ['":', '": ', ": ", "="].map((separator) => name + separator);
    return labels.flatMap((label) => [text, ...quoted].map((it) => label + it));
  }
  const lines = text.split("\n").filter((line) => line.trim().length >= TEXT_CHARS_MIN);
  return [text, ...lines, ...quoted.map((it) => it.slice(1, -1))];
}
