// Reads what only V8's inspector can see: the variables of a closure, and private fields.

import type { Session } from "node:inspector";
import { createRequire } from "node:module";

export type Closure = (...args: never) => unknown;

export interface Scope {
  /** Such as `Block`, `Closure (name)` or `Module`. */
  description: string;
  /** A copy of its variables. Reading one whose declaration has not run yet throws. */
  object: Record<string, unknown>;
}

export interface Internals {
  /** Innermost first. */
  scopes: Scope[];
  /** Identifies the file that defines a function. */
  script?: string | undefined;
  /** Set for a result of `bind`. */
  bound?: { target: Closure; self: unknown; args: unknown[] } | undefined;
  /** The values of private fields, by names such as `#cents`. */
  privates: Map<string, unknown>;
}

/** `null` on Bun and Deno, and if Node.js lacks the inspector or does not permit it. */
let reader: ((value: object) => Internals) | null | undefined;

export function canInspect(): boolean {
  if (reader === undefined) reader = openReader();
  return reader !== null;
}

export function internalsOf(value: object): Internals | undefined {
  return canInspect() ? reader?.(value) : undefined;
}

export function variableIn({ object }: Scope, name: string): unknown {
  try {
    return object[name];
  } catch {
    return undefined;
  }
}

/** A session within the process opens no port. */
function openReader(): ((value: object) => Internals) | null {
  const exchange: { subject?: object | undefined; values?: unknown[] | undefined } = {};
  const key = "standfast.captures";
  try {
    const inspector = createRequire(process.execPath)("node:inspector");
    const session: Session = new inspector.Session();
    session.connect();
    Reflect.set(globalThis, Symbol.for(key), exchange);
    const expression = `globalThis[Symbol.for("${key}")]`;
    const { objectId } = post(session, "Runtime.evaluate", { expression }).result;
    const invoke = (functionDeclaration: string, args: Remote[] = []) => {
      const call = { objectId, functionDeclaration, arguments: args, objectGroup: key };
      return post(session, "Runtime.callFunctionOn", call).result;
    };
    const read = (subject: object) => {
      exchange.subject = subject;
      const target = invoke("function () { return this.subject }");
      const request = { objectId: target.objectId, ownProperties: true };
      const reply = post(session, "Runtime.getProperties", request);
      const { internalProperties = [], privateProperties = [] } = reply;
      const properties = [...internalProperties, ...privateProperties].filter((it) => it.value);
      const remotes = properties.map(({ value }) => value as Remote);
      invoke("function (...values) { this.values = values }", remotes);
      post(session, "Runtime.releaseObjectGroup", { objectGroup: key });
      const values = new Map(properties.map(({ name }, index) => [name, exchange.values?.[index]]));
      exchange.subject = exchange.values = undefined;
      return internalsFrom(values);
    };
    return read(read).scopes.length > 0 ? read : null;
  } catch {
    return null;
  } finally {
    Reflect.deleteProperty(globalThis, Symbol.for(key));
  }
}

function internalsFrom(values: Map<string, unknown>): Internals {
  const list = <T>(name: string) => Array.from((values.get(name) ?? []) as ArrayLike<T>);
  const target = values.get("[[TargetFunction]]") as Closure | undefined;
  return {
    scopes: list<Scope>("[[Scopes]]").filter(({ description }) => description !== "Global"),
    script: (values.get("[[FunctionLocation]]") as { scriptId: string } | undefined)?.scriptId,
    bound: target && { target, self: values.get("[[BoundThis]]"), args: list("[[BoundArgs]]") },
    privates: new Map([...values].filter(([name]) => name.startsWith("#"))),
  };
}

/** The inspector's reference to a value. It also serves as an argument. */
interface Remote {
  objectId?: string;
}

interface Reply {
  result: Remote;
  internalProperties?: { name: string; value?: Remote }[];
  privateProperties?: { name: string; value?: Remote }[];
}

/** In Node.js, a session within the process replies before `post` returns. */
function post(session: Session, method: string, parameters: object): Reply {
  let outcome: Error | object | undefined;
  session.post(method, parameters, (error, reply) => {
    outcome = error ?? reply;
  });
  if (outcome instanceof Error) throw outcome;
  return outcome as Reply;
}
