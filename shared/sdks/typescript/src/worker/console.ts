// Labels the console output of tasks and steps, and copies it to their logs. Other output is untouched.

import { format, inspect, stripVTControlCharacters } from "node:util";
import { shared } from "../copies.js";
import { parseObject } from "../fetch/events.js";
import { activeAttempt, activeTask, runOutsideTask } from "../functions/context.js";
import { inTask } from "../functions/direct-calls.js";

/** Node's other methods, such as `table`, `trace` and `assert`, write through these. */
const METHODS = ["log", "info", "debug", "warn", "error", "dir"] as const;

const WITHHELD = "(a line is omitted here, because it may have sensitive values)";

type Method = (typeof METHODS)[number];
type Write = (...args: unknown[]) => void;

const state = shared("console", () => ({ workers: 0, restore: () => {} }));

/** Captures console output until the returned function is called. */
export function captureConsole(): () => void {
  if (state.workers++ === 0) state.restore = install();
  return () => {
    if (--state.workers === 0) state.restore();
  };
}

function install(): () => void {
  let isInstalled = true;
  const patches = METHODS.map((method) => {
    const original = console[method] as Write;
    const write: Write = (...args) => original.apply(console, args);
    const patched: Write = (...args) =>
      isInstalled && inTask() ? capture(method, write, args) : write(...args);
    console[method] = patched;
    return { method, original, patched };
  });
  const streams = [process.stdout, process.stderr].map((stream) => {
    const original = stream.write;
    const patched = (...args: unknown[]): boolean =>
      isInstalled && activeTask()?.execution.isReplaying
        ? discard(args.at(-1))
        : Reflect.apply(original, stream, args);
    stream.write = patched;
    return { stream, original, patched };
  });
  return () => {
    // A patch that other code has since wrapped must stay, but does nothing any more.
    isInstalled = false;
    for (const { method, original, patched } of patches) {
      if (console[method] === patched) console[method] = original;
    }
    for (const { stream, original, patched } of streams) {
      if (stream.write === patched) stream.write = original;
    }
  };
}

function discard(callback: unknown): true {
  if (typeof callback === "function") process.nextTick(callback);
  return true;
}

function capture(method: Method, write: Write, args: unknown[]): void {
  const execution = activeTask()?.execution;
  const source = execution ?? activeAttempt();
  if (!source || execution?.isReplaying) return;
  // Neither a custom inspector nor the writes of another patch are the task's code.
  runOutsideTask(() => {
    const text = method === "dir" ? inspect(args[0], args[1] as object) : format(...args);
    source.log(stripVTControlCharacters(text).toWellFormed());
    const label = `[${source.task}/${source.step}]`;
    const masked = source.masker?.mask(text) ?? text;
    const [first, ...rest] = masked === text ? args : [masked];
    if (text.startsWith(`standfast: ${source.task}`)) write(first, ...rest);
    else if (source.isSensitive) write(`${label} ${WITHHELD}`);
    else if (method === "dir") console.log(label, masked);
    else if (masked.startsWith('{"') && masked.endsWith("}") && parseObject(masked))
      write(withIds(masked, source));
    else if (typeof first === "string") write(`${label} ${first}`, ...rest);
    else write(label, ...args);
  });
}

/** A prefix would break a structured log line, so it gets fields instead. */
function withIds(json: string, { task, step }: { task: string; step: string }): string {
  const ids = JSON.stringify({ standfast_task: task, standfast_step: step });
  return `${json.slice(0, -1)},${ids.slice(1)}`;
}
