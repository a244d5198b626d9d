// What only the tools in journals before `SINCE.ownData` can store: assignments to a task's
// variables, references to a module's objects, and instances of classes that are not listed.

import type { Session } from "node:inspector";
import { createRequire } from "node:module";
import { types } from "node:util";
import { isRecord } from "../../values/unpack.js";
import { type Closure, internalsOf, variableIn } from "./inspector.js";
import { Cell, entriesOf, isObject } from "./kinds.js";
import { type Reach, wordsOf } from "./reach.js";

/** Starts a path at a variable outside the task. */
const OUTER = "(outer) ";
/** No release has searched further, so no journal needs more functions and objects. */
const VISITS_MAX = 500;
const EXCHANGE = "standfast.cells";

/**
 * Returns a cell for each variable to which a tool may assign. The inspector cannot write to a
 * closure, so this must run while the task wraps the tool, and has its frame on the stack.
 */
export function openCells({ variables }: Reach): Cell[] {
  if (variables.length === 0) return [];
  const session: Session = new (createRequire(process.execPath)("node:inspector").Session)();
  const found: ConstructorParameters<typeof Cell>[] = [];
  Reflect.set(globalThis, Symbol.for(EXCHANGE), found);
  session.connect();
  try {
    session.on("Debugger.paused", ({ params }) => {
      for (const { callFrameId } of params.callFrames) {
        for (const { name } of variables) {
          const accessors = `["${name}", () => ${name}, (${name}_) => { ${name} = ${name}_ }]`;
          const expression = `globalThis[Symbol.for("${EXCHANGE}")].push(${accessors})`;
          session.post("Debugger.evaluateOnCallFrame", { callFrameId, expression, silent: true });
        }
      }
      session.post("Debugger.resume");
    });
    session.post("Debugger.enable");
    session.post("Runtime.evaluate", { expression: "debugger" });
  } finally {
    session.disconnect();
    Reflect.deleteProperty(globalThis, Symbol.for(EXCHANGE));
  }
  const cells = found.map((accessors) => new Cell(...accessors));
  return variables.flatMap((variable) => cells.find((it) => it.is(variable)) ?? []);
}

/** Finds the variables and classes that a tool's code refers to, by their stored names. */
export class OldNames {
  constructor(private readonly origins: unknown[]) {}

  root(start: unknown): unknown {
    if (!String(start).startsWith(OUTER)) return undefined;
    return this.references().find(([name]) => OUTER + name === start)?.[1];
  }

  prototypeOf(name: string): object | undefined {
    for (const [, value] of this.references()) {
      if (typeof value === "function" && value.name === name && value.prototype) {
        return value.prototype;
      }
    }
    return undefined;
  }

  private *references(): Generator<[name: string, value: object]> {
    const holders = new Set<object>([this.origins]);
    for (const holder of holders) {
      for (const [name, value] of referencesOf(holder)) {
        if (!isObject(value) || types.isProxy(value)) continue;
        yield [name, value];
        if (holders.size < VISITS_MAX) holders.add(value);
      }
    }
  }
}

/** Only a variable or an export has a name. */
function* referencesOf(holder: object): Iterable<[string, unknown]> {
  if (typeof holder !== "function") {
    if (!isRecord(holder)) yield ["", Object.getPrototypeOf(holder)?.constructor];
    for (const value of entriesOf(holder).values()) yield ["", value];
    return;
  }
  const { scopes = [], bound } = internalsOf(holder) ?? {};
  if (bound) yield ["", bound.target];
  const words = wordsOf(holder as Closure);
  for (const word of words) {
    const scope = scopes.find(({ object }) => Object.hasOwn(object, word));
    const value = scope && variableIn(scope, word);
    if (!isModule(value)) yield [word, value];
    else for (const name of words) if (name in value) yield [name, Reflect.get(value, name)];
  }
}

function isModule(value: unknown): value is object {
  if (!isObject(value) || types.isProxy(value)) return false;
  return "__esModule" in value || Reflect.get(value, Symbol.toStringTag) === "Module";
}
