// Makes the task's variables that tools assign to readable and writable from outside their scope.
//
// The inspector only returns copies of a closure's scopes. But while the task wraps its tools, its
// own frame is on the stack, and the debugger can create a getter and a setter there.

import type { Closure } from "../../functions/captures.js";
import type { Execution } from "../../functions/execution.js";
import { sourceOf } from "../../functions/source.js";
import { assignedPatterns, type Capture, Closures } from "./closures.js";
import { Variable } from "./kinds.js";
import { isOpaque } from "./liveness.js";
import { withDebugger } from "./scripts.js";

const EXCHANGE = "standfast.variables";
const opened = new WeakMap<Execution, Variable[]>();

/** Opens the variables on the stack to which a tool assigns. Only those need the debugger. */
export function openVariables(execution: Execution, execute: Closure): void {
  const task = execution.definition.contract?.body as Closure | undefined;
  const { uses, tokens } = sourceOf(execute);
  const assigns = uses.some(({ path, changes }) => changes && path.length === 1);
  if (!task || !(assigns || assignedPatterns(tokens).length > 0)) return;
  const closures = new Closures({ execute, task, context: undefined, isLocal: true }, [], isOpaque);
  for (const capture of closures.captures) {
    if (!capture.isOwn || !capture.isAssigned || variableOf(execution, capture)) continue;
    if (isInitializer(capture) || closures.isUnread(capture)) continue;
    const variable = onStack(capture.use.path[0]).find((it) => isCaptured(it, capture));
    if (variable) opened.set(execution, [...(opened.get(execution) ?? []), variable]);
  }
}

export function variableOf(execution: Execution, capture: Capture): Variable | undefined {
  return opened.get(execution)?.find((it) => isCaptured(it, capture));
}

/** Whether the code sets the variable on demand, as it does again after a restart. */
export function isInitializer({ use, tokens }: Pick<Capture, "use" | "tokens">): boolean {
  const name = use.path.join(".");
  const text = tokens.filter((it) => it !== "{").join("");
  return [`${name}??=`, `${name}||=`, `if(!${name})${name}=`].some((it) => text.includes(it));
}

/** Variables have no identity, so this writes a marker to one and looks for it in the other. */
function isCaptured(variable: Variable, { use, read }: Capture): boolean {
  if (variable.name !== use.path[0] || !read) return false;
  try {
    const value = variable.get();
    if (!Object.is(value, read())) return false;
    variable.set(variable);
    try {
      return read() === variable;
    } finally {
      variable.set(value);
    }
  } catch {
    return false; // In this frame, the name is unknown, uninitialized or constant.
  }
}

/** Returns what a name means in each frame. The debugger resumes before any other code runs. */
function onStack(name: string): Variable[] {
  const accessors: [Variable["get"], Variable["set"]][] = [];
  const pair = `[() => ${name}, (${name}_) => { ${name} = ${name}_ }]`;
  const expression = `globalThis[Symbol.for("${EXCHANGE}")].push(${pair})`;
  Reflect.set(globalThis, Symbol.for(EXCHANGE), accessors);
  try {
    withDebugger<{ callFrames: { callFrameId: string }[] }>("paused", ({ callFrames }, post) => {
      for (const { callFrameId } of callFrames) {
        post("Debugger.evaluateOnCallFrame", { callFrameId, expression, silent: true });
      }
      post("Debugger.resume");
    });
  } finally {
    Reflect.deleteProperty(globalThis, Symbol.for(EXCHANGE));
  }
  return accessors.map(([get, set]) => new Variable(name, get, set));
}
