// One call of a tool's own code: runs its attempts, and turns their record back into its outcome.

import { encode, type Snapshot } from "../codec.js";
import { CallFailed } from "../errors.js";
import { outputOf } from "../functions/call.js";
import { misuse, misuses } from "../functions/context.js";
import type { Execution } from "../functions/execution.js";
import type { Classes } from "../functions/own-data/classes.js";
import { Unrecordable } from "../functions/own-data/graph.js";
import type { Path } from "../functions/own-data/inventory.js";
import { OldNames } from "../functions/own-data/old-journals.js";
import type { Patch } from "../functions/own-data/patch.js";
import { Recording } from "../functions/own-data/recording.js";
import type { JournalEntry } from "../functions/protocol.js";
import { WRITER_MARK } from "../functions/recorded.js";
import { STOPPED } from "../functions/result.js";
import { SINCE } from "../functions/versions.js";
import type { Attempt } from "../worker/attempt.js";
import { markNotSent } from "../worker/outcome.js";
import { CoveredContext } from "./covered-context.js";
import { isControlError, permanent } from "./failures.js";
import { toolAttempts } from "./guard.js";
import { withSignal } from "./model-call.js";
import type { CallContext, ExecutableTool } from "./provider-types.js";
import { annotate, annotationsOf, readResult, storeResult } from "./results.js";
import {
  asFailure,
  attach,
  describeThrown,
  isError,
  rebuild,
  storedFailure,
} from "./stored-errors.js";
import { forModel } from "./tool-errors.js";
import { outlivesTask } from "./tool-origin.js";

/** A generator often yields all of its output so far, so its values can grow quadratically. */
const PRELIMINARY_BYTES_MAX = 8 << 20;

export interface ToolDefinition {
  name: string;
  tool: ExecutableTool;
  classes: Classes;
  isRetried: boolean;
  /** Whether it was wrapped inside a task, whose variables it may then have captured. */
  isLocal: boolean;
}

export class ToolCall {
  readonly recording: Recording;
  /** The earlier values of a generator, once the result has been read. */
  preliminary: unknown[] = [];
  private readonly classes: Classes;
  /** The context as it was last sent, if the call has an approval or effect. */
  private covered: CoveredContext | undefined;

  constructor(
    private readonly definition: ToolDefinition,
    private readonly options: CallContext,
    readonly execution: Execution,
    isGuarded: boolean,
  ) {
    const { name, tool, classes, isLocal } = definition;
    const own = isLocal && !outlivesTask(tool) && { closure: tool.execute, self: tool };
    const subject = { label: `the tool ${name}`, context: this.context, ...own };
    const origins = [tool.execute, tool.toModelOutput, execution.definition.contract?.body];
    const oldNames =
      execution.runtime < SINCE.ownData ? new OldNames([...origins, this.context]) : undefined;
    this.classes = oldNames ? classes.with(oldNames) : classes;
    const kind = isGuarded ? "guarded tool" : "tool";
    this.recording = new Recording(execution, subject, { classes: this.classes, oldNames, kind });
  }

  private get context(): unknown {
    return this.options.context ?? this.options.experimental_context;
  }

  /** Returns the context to store. The next attempt runs with exactly that. */
  cover(): Snapshot | undefined {
    this.covered = new CoveredContext(this.definition.name, this.context);
    return this.covered.stored;
  }

  /** Runs an attempt, and returns the output to store. */
  async run(input: unknown, attempt: Attempt): Promise<unknown> {
    const { covered } = this;
    const options = withSignal(this.options, attempt);
    for (const key of ["context", "experimental_context"] as const) {
      if (covered && key in options && options[key] === this.context) options[key] = covered.value;
    }
    const { aborted, reason } = this.options.abortSignal ?? {};
    // The signal has fired while the step was starting, so the tool's listeners would never run.
    if (aborted) {
      throw markNotSent(
        attach(permanent(reason), { thrown: describeThrown(reason, this.classes) }),
      );
    }
    toolAttempts.set(attempt, this);
    let finish: (() => Promise<Patch | undefined>) | undefined;
    const start = () => {
      try {
        return this.recording.start(() => this.execute(input, options, attempt));
      } finally {
        finish = this.recording.finisher();
      }
    };
    const end = () => {
      covered?.writeBack();
      return finish?.();
    };
    let stored: unknown;
    try {
      stored = await start();
      if (misuses.has(attempt)) throw misuses.get(attempt);
    } catch (error) {
      const thrown = describeThrown(error, this.classes);
      const changes = await end();
      if (misuses.has(attempt)) throw misuses.get(attempt);
      throw attach(this.carrierOf(error, attempt), { thrown, changes });
    }
    return annotate(stored, {
      changes: (await end()) ?? (this.recording.hasData ? {} : undefined),
    });
  }

  read(entry: JournalEntry): unknown {
    const { recording, classes, execution } = this;
    let stored: unknown;
    try {
      stored = outputOf(entry);
    } catch (error) {
      const failure = error instanceof CallFailed && storedFailure(error);
      if (!failure) throw forModel(error, entry);
      if (!recording.apply(entry, failure.changes)) return STOPPED;
      throw asFailure(rebuild(failure.thrown, classes, error), error);
    }
    const { changes, preliminary = [] } = annotationsOf(stored);
    if (!changes && entry.hint?.startsWith(WRITER_MARK)) this.refuseSupplied(entry.step);
    if (!recording.apply(entry, changes)) return STOPPED;
    const resolve = (path: Path) => recording.pathReader()(path).at(-1);
    try {
      this.preliminary = preliminary.map((it) => readResult(it, classes, resolve));
      return readResult(stored, classes, resolve);
    } catch (error) {
      if (!(error instanceof Unrecordable)) throw error;
      execution.reportMismatch(entry.step, new Error(`its result ${error.message}`));
      return STOPPED;
    }
  }

  /** An operator's result does not say what the tool would have changed. */
  private refuseSupplied(step: string): void {
    const { recording, execution } = this;
    if (!recording.hasData || execution.cleanup) return;
    const variables = recording.variables;
    const output = `${step}={"$value":RESULT,"$typescript":{"changes":CHANGES}}`;
    const edits = `{"edits":[{"at":["${variables[0]}"],"set":[["FIELD",VALUE]]}]}`;
    throw misuse(
      `an operator supplied the result of ${step}, so the tool's changes to ` +
        `${variables.join(", ")} are unknown; state them with \`standfast correct ` +
        `${execution.task} --output '${output}'\`, where CHANGES is {} for none, or ${edits}`,
    );
  }

  private async execute(input: unknown, options: CallContext, attempt: Attempt): Promise<unknown> {
    const result = this.definition.tool.execute(input, options);
    if (!isAsyncIterable(result)) return this.store(await result);
    const values: unknown[] = [];
    let bytes = 0;
    for await (const value of result) {
      attempt.signal.throwIfAborted();
      values.push(this.store(value));
      bytes += encode(values.at(-1), "output").length;
      if (bytes <= PRELIMINARY_BYTES_MAX) continue;
      throw misuse(
        `the tool ${this.definition.name} has yielded over ${PRELIMINARY_BYTES_MAX >> 20} MiB, all ` +
          "of which is stored; report progress with currentAttempt().emit() instead",
      );
    }
    const last = values.length > 0 ? values.pop() : this.store(undefined);
    return annotate(last, { preliminary: values.length > 0 ? values : undefined });
  }

  private store(result: unknown): unknown {
    if (typeof result === "function") {
      throw misuse(
        `the tool ${this.definition.name} returned a function; to run a task or step, use ` +
          "`execute: delegate(task)`",
      );
    }
    try {
      return storeResult(result, this.classes);
    } catch (error) {
      if (!(error instanceof Unrecordable)) throw error;
      throw misuse(
        `the result of the tool ${this.definition.name} cannot be restored: ${error.message}. ` +
          "Return plain data, or register a codec for its class",
      );
    }
  }

  /** As in the AI SDK, an exception goes to the model at once, unless the tool has `retry`. */
  private carrierOf(error: unknown, { signal }: Attempt): Error {
    const isRetried = this.definition.isRetried || signal.aborted;
    if (!isRetried && !isControlError(error)) return permanent(error);
    if (isError(error) && Object.isExtensible(error)) return error;
    return new Error(permanent(error).message, { cause: error });
  }
}

export function isAsyncIterable(value: unknown): value is AsyncIterable<unknown> {
  return typeof (value as AsyncIterable<unknown> | null)?.[Symbol.asyncIterator] === "function";
}
