// Finds the task's data that a closure, method or tool can reach. No other code reads a closure.
//
// The inspector shows every variable that any closure of a scope uses. A function can use only those
// that its text names, so the text narrows the search. It never decides what counts as a change.

import { types } from "node:util";
import { compileFunction } from "node:vm";
import { shared } from "../../copies.js";
import { isRecord } from "../../values/unpack.js";
import { misuse } from "../context.js";
import { type Closure, internalsOf, type Scope, variableIn } from "./inspector.js";
import { Inventory } from "./inventory.js";
import { type Cell, hasPrivateFields, isObject, kindOf } from "./kinds.js";
import { claim, isData, isUnrecorded, markShared } from "./ownership.js";

const WORDS = /[\p{ID_Start}$_][\p{ID_Continue}$]*/gu;
/** Matches wherever a name may be assigned to. The last part stands for any pattern. */
const ASSIGNING =
  /(?<![.\p{ID_Continue}$])([\p{ID_Continue}$]+)(?=\s*(?:\+\+|--|[-+*/%&|^<>?]*=(?![=>]))|\s+(?:of|in)\b)|(?:\+\+|--)[\s(]*([\p{ID_Continue}$]+)|[\])}/]\s*(?:\+\+|--|[-+*/%&|^<>?]*=(?![=>])|(?:of|in)\b)/gu;
const ARROW = /^(?:async\s*)?(?:\(|[\p{ID_Continue}$]+\s*=>)/u;
const RECEIVERS = /\b(?:this|super)\b/g;
const LOCAL_SCOPE = /^(Closure|Block|Catch|Local|With)/;

/** The code of a call, and the objects that it is given. */
export interface Subject {
  /** Such as `the tool refund`. */
  readonly label: string;
  /** Set if the task may have created the function. */
  readonly closure?: Closure | undefined;
  /** The function's `this`. */
  readonly self?: unknown;
  readonly context?: unknown;
}

/** A variable of the task to which the code may assign. */
export interface Variable {
  readonly name: string;
  read(): unknown;
}

/** By the function that wraps a tool, the tool itself. */
export const wrappedTools = shared(
  "wrapped tools",
  () => new WeakMap<object, Omit<Subject, "label">>(),
);
/** By a task's function, the scopes around it, outermost first. */
const surroundings = new WeakMap<Closure, string[]>();

export class Reach {
  /** The objects at which its paths start, by name. */
  readonly roots = new Map<string, object>();
  readonly variables: Variable[] = [];
  /** Whether it has stopped at something shared, which the first run of a process takes for its own. */
  hasMetShared = false;

  private readonly entered = new Set<object>();
  private readonly outer: string[];
  private script: string | undefined;

  /** Throws if the code uses something that cannot be read. */
  constructor(
    private readonly subject: Subject,
    task: Closure | undefined,
    private readonly run: symbol,
    private readonly cells: readonly Cell[],
  ) {
    this.outer = task ? surroundingsOf(task) : [];
    // No captured variable can have this name.
    this.name("(context)", subject.context);
    this.enter(subject);
    for (let count = -1; count < this.entered.size;) {
      count = this.entered.size;
      for (const [holder, entries] of this.inventory().contents) this.enterAll(holder, entries);
    }
  }

  /** Lists the objects as they are now. */
  inventory(): Inventory {
    const { self, context } = this.subject;
    // An application's own class may extend `EventEmitter`.
    const isGiven = (it: object) => (it === self || it === context) && !isUnrecorded(it);
    const isOwn = (it: object) => (isData(it) || (isGiven(it) && !!kindOf(it))) && this.claim(it);
    return new Inventory(this.roots, isOwn);
  }

  /** The functions of an instance reach their data through that instance. */
  private enterAll(holder: object, entries: Map<unknown, unknown>): void {
    const isCollection = isRecord(holder) || Symbol.iterator in holder;
    if (hasPrivateFields(holder) && !internalsOf(holder)) this.refuseRuntime("private fields");
    for (const [key, value] of isCollection ? entries : []) {
      for (const it of [key, value])
        if (typeof it === "function") this.enter({ closure: it as never });
    }
  }

  private enter(code: Omit<Subject, "label">): void {
    const tool = code.closure && wrappedTools.get(code.closure);
    // The code of an instance is its class's, which all runs share.
    if (!code.closure || !isRecord(code.self)) this.name("this", code.self);
    if (tool) this.enter(tool);
    else if (code.closure) this.enterFunction(code.closure, code.self);
  }

  private enterFunction(closure: Closure, self: unknown): void {
    if (this.entered.has(closure) || types.isProxy(closure) || isUnrecorded(closure)) return;
    this.entered.add(closure);
    const isRoot = closure === this.subject.closure;
    const isOwn = this.claim(closure);
    if (!isOwn && !isRoot) return;
    const { scopes, script, bound } = internalsOf(closure) ?? this.refuseRuntime("closures");
    this.script ??= script;
    if (bound) {
      for (const value of bound.args) this.name("(bound)", value);
      this.name("this", bound.self);
      this.enter({ closure: bound.target });
      return;
    }
    const text = Function.prototype.toString.call(closure);
    // A class has the variables of its module, and its instances are reached by themselves.
    if (/^class\b/.test(text)) return;
    const isInstance = isObject(self) && !isRecord(self);
    if (!isInstance && usesThis(text)) {
      if (!ARROW.test(text)) this.name("this", self);
      else if (script === this.script) this.refuseThis();
    }
    if (isOwn) this.capture(closure, text, scopes);
  }

  private capture(closure: Closure, text: string, scopes: Scope[]): void {
    const ownScopes = countOwn(scopes, this.outer);
    const assignments = [...text.matchAll(ASSIGNING)].map(([, before, after]) => before ?? after);
    const functions: Closure[] = [];
    for (const name of wordsOf(closure)) {
      const depth = scopes.findIndex(({ object }) => Object.hasOwn(object, name));
      const scope = scopes[depth];
      if (!scope) continue;
      const value = variableIn(scope, name);
      if (depth >= ownScopes) markShared(value);
      else {
        const read = () => variableIn(internalsOf(closure)?.scopes[depth] ?? scope, name);
        const cell = this.cells.find((it) => it.is({ name, read }));
        if (cell) this.name(`(let ${name})`, cell);
        else if (assignments.some((it) => it === name || it === undefined)) {
          this.variables.push({ name, read });
        }
        if (typeof value === "function") functions.push(value as Closure);
        else this.name(name, value);
      }
    }
    // Last, so that its own names do not depend on which of these are shared.
    for (const closure of functions) this.enter({ closure });
  }

  private claim(value: object): boolean {
    const isOwn = claim(value, this.run);
    this.hasMetShared ||= !isOwn;
    return isOwn;
  }

  private name(name: string, value: unknown): void {
    if (!isObject(value)) return;
    let key = name;
    // Two functions can each have a variable with this name.
    while ((this.roots.get(key) ?? value) !== value) key += "'";
    this.roots.set(key, value);
  }

  private refuseRuntime(hidden: string): never {
    throw misuse(
      `${this.subject.label} may change its task's data, but this runtime cannot read ${hidden}, ` +
        "so a replay could not restore that. Define a step outside the task, pass its data, and " +
        'return its changes: const step = app.step("name", ({ id }) => …), then await step({ id })',
    );
  }

  private refuseThis(): never {
    throw misuse(
      `${this.subject.label} uses \`this\` in an arrow function, where a change to it cannot be ` +
        "seen. Write `const self = this` before the function, and use `self` in it. If it belongs " +
        "to a library's client, create that outside the task, or wrap it in unrecorded()",
    );
  }
}

export function wordsOf(closure: Closure): Set<string> {
  return new Set(Function.prototype.toString.call(closure).match(WORDS));
}

/** The language's parser tells code from comments and strings, where any character is valid. */
function usesThis(text: string): boolean {
  const marked = text.replace(RECEIVERS, "@");
  if (marked === text) return false;
  const code = marked.replaceAll("import.meta", "meta");
  return ![`(${code})`, `({${code}})`].some((expression) => {
    try {
      return compileFunction(expression);
    } catch {
      return false;
    }
  });
}

function surroundingsOf(task: Closure): string[] {
  return surroundings.getOrInsertComputed(task, () => {
    const { scopes = [] } = internalsOf(task) ?? {};
    for (const scope of scopes) {
      for (const name of Object.keys(scope.object)) markShared(variableIn(scope, name));
    }
    return scopes.map(signatureOf).reverse();
  });
}

/** Returns the number of a function's innermost scopes that a run of the task may have created. */
function countOwn(scopes: Scope[], outer: string[]): number {
  const isOuter = (scope: Scope, height: number) =>
    !LOCAL_SCOPE.test(scope.description) ||
    // The top level of a CommonJS module is its outermost closure.
    (height === 0 && scope.description === "Closure") ||
    (outer[height] !== undefined && outer[height] === signatureOf(scope));
  const height = scopes.toReversed().findIndex((scope, height) => !isOuter(scope, height));
  return height < 0 ? 0 : scopes.length - height;
}

/** The inspector returns copies of scopes, so they have no identity. */
function signatureOf({ description, object }: Scope): string {
  return LOCAL_SCOPE.test(description) ? `${description} ${Object.keys(object)}` : description;
}
