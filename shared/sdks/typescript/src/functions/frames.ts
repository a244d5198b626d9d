// Reads the synchronous stack without formatting it.

const unformatted = (_: Error, frames: NodeJS.CallSite[]) => frames;

/** Returns up to `count` frames, starting with the caller of `callee`. */
export function framesBelow(callee: (...args: never) => unknown, count: number): NodeJS.CallSite[] {
  const { stackTraceLimit, prepareStackTrace } = Error;
  Error.stackTraceLimit = count;
  Error.prepareStackTrace = unformatted;
  const holder: { stack?: NodeJS.CallSite[] } = {};
  Error.captureStackTrace(holder, callee);
  const { stack = [] } = holder;
  Error.stackTraceLimit = stackTraceLimit;
  Error.prepareStackTrace = prepareStackTrace;
  return stack;
}

/** Whether a frame is the built-in `new Promise` or `Promise.withResolvers`. */
export function isPromiseConstructor(frame: NodeJS.CallSite): boolean {
  if (frame.getFileName()) return false;
  const name = frame.getFunctionName();
  return name === "Promise" || name === "withResolvers";
}
