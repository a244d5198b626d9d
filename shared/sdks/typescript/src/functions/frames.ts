// Reads the synchronous stack without formatting it.

/** Dispatches to the promise hooks if there are several. */
const HOOKS = "node:internal/promise_hooks";
export const LIBRARY = /^node:|node_modules/;

/** A V8 stack frame. The package's declarations must compile without the types of Node.js. */
export interface CallSite {
  getFileName(): string | null | undefined;
  getFunctionName(): string | null;
  getPosition(): number;
  getEnclosingLineNumber(): number | null;
  getEnclosingColumnNumber(): number | null;
  isEval(): boolean;
  isAsync(): boolean;
}

const unformatted = (_: Error, frames: CallSite[]) => frames;

/** Returns up to `count` frames, starting with the caller of `callee`, or with what ran that hook. */
export function framesBelow(callee: (...args: never) => unknown, count: number): CallSite[] {
  const { stackTraceLimit, prepareStackTrace } = Error;
  Error.stackTraceLimit = count + 1;
  Error.prepareStackTrace = unformatted;
  const holder: { stack?: CallSite[] } = {};
  Error.captureStackTrace(holder, callee);
  const { stack = [] } = holder;
  Error.stackTraceLimit = stackTraceLimit;
  Error.prepareStackTrace = prepareStackTrace;
  return stack[0]?.getFileName() === HOOKS ? stack.slice(1) : stack;
}

/** Whether a frame is the built-in `new Promise` or `Promise.withResolvers`. */
export function isPromiseConstructor(frame: CallSite): boolean {
  if (frame.getFileName()) return false;
  const name = frame.getFunctionName();
  return name === "Promise" || name === "withResolvers";
}

export function isSameFunction(one: CallSite, other: CallSite): boolean {
  return (
    one.getFileName() === other.getFileName() &&
    one.getEnclosingLineNumber() === other.getEnclosingLineNumber() &&
    one.getEnclosingColumnNumber() === other.getEnclosingColumnNumber()
  );
}

/** Whether a frame belongs to the application or a library, rather than to Node. */
export function isCode(frame: CallSite): boolean {
  return frame.isEval() || frame.getFileName()?.startsWith("node:") === false;
}

/** Returns the name of the caller's file, as its frames have it. */
export function currentFile(): string {
  return framesBelow(currentFile, 1)[0]?.getFileName() ?? "";
}

/** The folder of this SDK, or the bundle that contains it and perhaps other libraries. */
const SDK = currentFile().replace(/functions[\\/]frames\.[jt]s$/, "");

/** In a bundle, frames do not tell the application from libraries. */
export const IS_BUNDLED = SDK === currentFile() && !LIBRARY.test(SDK);

/** Whether a frame is known to belong to the application. */
export function isApplication(frame: CallSite): boolean {
  const file = frame.getFileName() ?? "";
  return file !== "" && !LIBRARY.test(file) && !file.startsWith(SDK);
}
