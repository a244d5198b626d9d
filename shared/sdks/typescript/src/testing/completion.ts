// A task's completion conditions: its required artifacts and `completeWhen`.

import { createHash } from "node:crypto";
import { isDeepStrictEqual } from "node:util";
import type { JournalEntry } from "../functions/protocol.js";
import { NotSimulated } from "./errors.js";
import type { TaskPlan } from "./options.js";

const TOKEN = /"(?:[^"\\]|\\.)*"|'[^'\\]*'|-?\d+(?:\.\d+)?|\w+|[<>=!]=|&&|\|\||\S/g;
const LITERALS = { true: true, false: false, null: null };
const ORDERS: Record<string, (left: number, right: number) => boolean> = {
  "<": (left, right) => left < right,
  "<=": (left, right) => left <= right,
  ">": (left, right) => left > right,
  ">=": (left, right) => left >= right,
};

/** Returns why a task cannot complete. `entries` has its calls and its function. */
export function unmetCondition(
  { artifacts: required = [], complete_when: text }: TaskPlan,
  input: unknown,
  entries: JournalEntry[],
  files: Record<string, Uint8Array>,
): string | undefined {
  const missing = required.find((name) => !(name in files));
  if (missing) return `the required artifact \`${missing}\` does not exist`;
  if (text === undefined) return undefined;
  const artifacts = Object.entries(files).map(([name, content]) => {
    const sha256 = createHash("sha256").update(content).digest("hex");
    return [name, { bytes: content.length, sha256 }];
  });
  const steps = entries.map(({ step, status, output = null }) => [step, { status, output }]);
  const names = {
    input,
    steps: Object.fromEntries(steps),
    artifacts: Object.fromEntries(artifacts),
  };
  return new Condition(text, names).evaluate() === true
    ? undefined
    : `\`complete_when\` is false: ${text}`;
}

/**
 * Evaluates the part of CEL that has fields, comparisons, logic, `has` and `size`. `undefined` is the
 * value of a missing field. As in CEL, only `&&`, `||` and `has` can absorb it.
 */
export class Condition {
  private readonly tokens: string[];

  constructor(
    private readonly text: string,
    private readonly names: object,
  ) {
    this.tokens = text.match(TOKEN) ?? [];
  }

  evaluate(): unknown {
    const value = this.either();
    if (this.tokens.length > 0) throw this.unknown();
    return value;
  }

  private either(): unknown {
    return this.chain("||", () => this.chain("&&", () => this.comparison()));
  }

  private chain(symbol: string, operand: () => unknown): unknown {
    const values = [operand()];
    const decisive = symbol === "||";
    while (this.take(symbol)) values.push(operand());
    if (values.length === 1) return values[0];
    if (values.includes(decisive)) return decisive;
    return values.every((value) => typeof value === "boolean") ? !decisive : undefined;
  }

  private comparison(): unknown {
    const left = this.value();
    const symbol = ["==", "!=", ...Object.keys(ORDERS)].find((it) => this.take(it));
    if (!symbol) return left;
    const right = this.value();
    if (left === undefined || right === undefined) return undefined;
    const order = ORDERS[symbol];
    if (!order) return isDeepStrictEqual(left, right) === (symbol === "==");
    const isOrdered = typeof left === typeof right && typeof left !== "object";
    return isOrdered ? order(left as number, right as number) : undefined;
  }

  private value(): unknown {
    if (this.take("!")) {
      const operand = this.value();
      return typeof operand === "boolean" ? !operand : undefined;
    }
    let value = this.primary();
    while (this.tokens[0] === "." || this.tokens[0] === "[") {
      const key = String(this.next() === "." ? this.next() : this.enclosed("]"));
      const fields = typeof value === "object" ? Object.entries(value ?? {}) : [];
      value = fields.find(([name]) => name === key)?.[1];
    }
    return value;
  }

  private primary(): unknown {
    const token = this.next();
    if (token === "(") return this.enclosed(")");
    if (token === "has" && this.take("(")) return this.enclosed(")") !== undefined;
    if (token === "size" && this.take("(")) {
      const value = this.enclosed(")");
      if (typeof value === "string") return [...value].length;
      return typeof value === "object" && value ? Object.keys(value).length : undefined;
    }
    const known: Record<string, unknown> = { ...LITERALS, ...this.names };
    if (Object.hasOwn(known, token)) return known[token];
    if (/^'.*'$/.test(token)) return token.slice(1, -1);
    if (/^(".|-?\d)/.test(token)) return JSON.parse(token);
    throw this.unknown();
  }

  private enclosed(end: string): unknown {
    const value = this.either();
    if (!this.take(end)) throw this.unknown();
    return value;
  }

  private take(token: string): boolean {
    return this.tokens[0] === token && this.tokens.shift() !== undefined;
  }

  private next(): string {
    const token = this.tokens.shift();
    if (token === undefined) throw this.unknown();
    return token;
  }

  private unknown(): Error {
    return new NotSimulated(`the condition \`${this.text}\``);
  }
}
