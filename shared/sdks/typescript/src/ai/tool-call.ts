// One call of a tool's own code: runs its attempts, and turns their record back into its outcome.

import { encode, type Snapshot } from "../codec.js";
import { CallFailed } from "../errors.js";
import { outputOf } from "../functions/call.js";
import type { Closure } from "../functions/captures.js";
import { misuse, misuses } from "../functions/context.js";
import type { Execution } from "../functions/execution.js";
import type { JournalEntry } from "../functions/protocol.js";
import { WRITER_MARK } from "../functions/recorded.js";
import type { Attempt } from "../worker/attempt.js";
import { markNotSent } from "../worker/outcome.js";
import { CoveredContext } from "./covered-context.js";
import { isControlError, permanent } from "./failures.js";
import { toolAttempts } from "./guard.js";
import { withSignal } from "./model-call.js";
import type { CallContext, ExecutableTool } from "./provider-types.js";
import { annotate, annotationsOf, type References, readResult, storeResult } from "./results.js";
import { ToolState } from "./state/changes.js";
import { type Class, Classes } from "./state/classes.js";
import { describePath } from "./state/inventory.js";
import { watchLosses } from "./state/losses.js";
import {
  asFailure,
  attach,
  describeThrown,
  isError,
  rebuild,
  storedFailure,
} from "./stored-errors.js";
import { forModel } from "./tool-errors.js";

/** A generator often yields all of its output so far, so storing every value would be quadratic. */
const PRELIMINARY_BYTES_MAX = 64 * 1024;

export interface ToolDefinition {
  name: string;
  tool: ExecutableTool;
  classes: readonly Class[];
  isRetried: boolean;
  /** Whether it was wrapped inside a task, whose variables it may then have captured. */
  isLocal: boolean;
}

const warnings = new Set<string>();

export class ToolCall {
  readonly state: ToolState;
  /** The earlier values of a generator, once the result has been read. */
  preliminary: unknown[] = [];
  private readonly classes: Classes;
  private isRunning = false;
  /** The context as it was last sent, if the call has an approval or effect. */
  private covered: CoveredContext | undefined;

  constructor(
    private readonly definition: ToolDefinition,
    private readonly options: CallContext,
    readonly execution: Execution,
  ) {
    const { name, tool, classes, isLocal } = definition;
    const { execute } = tool;
    const { context } = this;
    const body = execution.definition.contract?.body as Closure | undefined;
    const subject = { execute, tool, context, task: body, isLocal };
    this.classes = new Classes(classes, [execute, tool.toModelOutput, body, context]);
    this.state = new ToolState(name, subject, this.classes, execution);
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
    const end = this.begin(covered);
    let stored: unknown;
    this.isRunning = true;
    try {
      stored = await this.execute(input, options, attempt);
      if (misuses.has(attempt)) throw misuses.get(attempt);
    } catch (error) {
      const thrown = describeThrown(error, this.classes);
      const changes = end();
      if (misuses.has(attempt)) throw misuses.get(attempt);
      if (isError(error)) this.checkClass(error);
      throw attach(this.carrierOf(error, attempt), { thrown, changes });
    } finally {
      this.isRunning = false;
    }
    return annotate(stored, { changes: end() ?? (this.state.mayWrite ? {} : undefined) });
  }

  /** Warns of the guarantees that a sub-agent's tool lacks inside this call. */
  checkNested({ name, tool }: ToolDefinition, isWrappedInStep: boolean): void {
    this.warn(
      `runs ${name} inside its step, so a crash repeats ${name}; to make it a step, give the ` +
        "calling tool `durable: false`",
    );
    if (isWrappedInStep || this.state.access.closures?.reaches(tool.execute)) return;
    this.warn(
      `runs ${name} through an object that cannot be inspected, so a restart loses its changes ` +
        "to the task's data; call the agent directly, or use `durable: false`",
    );
  }

  /** Code that outlives its attempt could change the state unrecorded. A replay has new objects. */
  attemptEnded(): void {
    if (!this.isRunning || !this.state.mayWrite) return;
    const message =
      `the tool ${this.definition.name} is still running after its attempt has ended, and may ` +
      "change the task's data; pass its `abortSignal` to long operations";
    this.execution.fail(new Error(message));
  }

  read(entry: JournalEntry): unknown {
    let stored: unknown;
    try {
      stored = outputOf(entry);
    } catch (error) {
      const failure = error instanceof CallFailed && storedFailure(error);
      if (!failure) throw forModel(error, entry);
      if (failure.changes) this.state.apply(failure.changes);
      throw asFailure(rebuild(failure.thrown, this.classes), error);
    }
    const { changes, preliminary = [] } = annotationsOf(stored);
    // References lead through the state as the tool found it.
    const read = (it: unknown) => readResult(it, this.classes, this.references);
    this.preliminary = preliminary.map(read);
    const result = read(stored);
    if (changes) this.state.apply(changes);
    else if (entry.hint?.startsWith(WRITER_MARK)) this.refuseSupplied(entry.step);
    return result;
  }

  private get references(): References {
    return {
      pathOf: (value) => this.state.referenceTo(value),
      resolve: (path) => {
        const value = this.state.resolve(path);
        if (!value) this.warn(`returned ${describePath(path)}, which is gone and becomes JSON`);
        return value;
      },
    };
  }

  /** An operator's result does not say what the tool would have changed. */
  private refuseSupplied(step: string): void {
    const { state, execution } = this;
    if (!state.mayWrite || state.objects.size === 0 || execution.cleanup) return;
    const variables = [...state.access.variables.keys()];
    const output = `${step}={"$value":RESULT,"$typescript":{"changes":CHANGES}}`;
    const edits = `{"edits":[{"at":["${variables[0]}"],"set":[["FIELD",VALUE]]}]}`;
    throw misuse(
      `an operator supplied the result of ${step}, so the tool's changes to ` +
        `${variables.join(", ")} are unknown; state them with \`standfast correct ` +
        `${execution.task} --output '${output}'\`, where CHANGES is {} for none, or ${edits}`,
    );
  }

  /** Returns a function that returns the attempt's changes, and warns of those that it lacks. */
  private begin(covered: CoveredContext | undefined): ReturnType<ToolState["begin"]> {
    const { access } = this.state;
    const end = this.state.begin();
    const losses = access.closures && watchLosses(access, access.closures);
    return () => {
      covered?.writeBack();
      const changes = end();
      for (const loss of losses?.() ?? []) this.warn(loss);
      return changes;
    };
  }

  private async execute(input: unknown, options: CallContext, attempt: Attempt): Promise<unknown> {
    const result = this.definition.tool.execute(input, options);
    if (!isAsyncIterable(result)) return this.store(await result);
    const values: unknown[] = [];
    let last: unknown;
    let count = 0;
    let bytes = 0;
    for await (last of result) {
      attempt.signal.throwIfAborted();
      count++;
      if (bytes > PRELIMINARY_BYTES_MAX) continue;
      values.push(this.store(last));
      bytes += encode(values.at(-1), "output").length;
    }
    if (values.length < count) this.warn("yielded over 64 KiB, so the task misses some values");
    values.pop();
    return annotate(this.store(last), { preliminary: values.length > 0 ? values : undefined });
  }

  private store(result: unknown): unknown {
    if (typeof result === "function") {
      throw misuse(
        `the tool ${this.definition.name} returned a function; to run a task or step, use ` +
          "`execute: delegate(task)`",
      );
    }
    const onLoss = (reason: string) =>
      this.warn(`returned a value that becomes JSON: it ${reason}`);
    return storeResult(result, this.classes, onLoss, this.references);
  }

  /** As in the AI SDK, an exception goes to the model at once, unless the tool has `retry`. */
  private carrierOf(error: unknown, { signal }: Attempt): Error {
    const isRetried = this.definition.isRetried || signal.aborted;
    if (!isRetried && !isControlError(error)) return permanent(error);
    if (isError(error) && Object.isExtensible(error)) return error;
    return new Error(permanent(error).message, { cause: error });
  }

  private checkClass(error: Error): void {
    const isOurs = isControlError(error) || error instanceof DOMException;
    if (isOurs || this.classes.nameOf(Object.getPrototypeOf(error))) return;
    const { name } = error.constructor;
    this.warn(`threw a ${name}, for which \`instanceof\` needs the option \`classes: [${name}]\``);
  }

  private warn(text: string): void {
    const message = `the tool ${this.definition.name} ${text}`;
    if (!warnings.has(message)) this.execution.warn(message);
    warnings.add(message);
  }
}

export function isAsyncIterable(value: unknown): value is AsyncIterable<unknown> {
  return typeof (value as AsyncIterable<unknown> | null)?.[Symbol.asyncIterator] === "function";
}
