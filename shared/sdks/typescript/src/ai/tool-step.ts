// Runs each call of one tool as a step.

import { isDeepStrictEqual } from "node:util";
import { asSchema, type Tool } from "ai";
import { bind } from "../approvals/binding.js";
import { copy, decode, Snapshot } from "../codec.js";
import { CallError, Expired, Permanent, Rejected, Skipped, StepFailed } from "../errors.js";
import { stepHandler } from "../functions/bodies.js";
import { type CallSpec, outputOf } from "../functions/call.js";
import { activeAttempt, activeTask, asStep, type TaskScope } from "../functions/context.js";
import { type StepOptions, stepFields, taskFields } from "../functions/definitions.js";
import type { JournalEntry } from "../functions/protocol.js";
import { runPlain } from "../functions/steps.js";
import type { Handler } from "../handler.js";
import { expand, expandCost } from "../plan.js";
import type { Attempt } from "../worker/attempt.js";
import { FREE } from "./budget.js";
import { type Delegate, delegateOf, isTask } from "./delegate.js";
import { isControlError, permanent } from "./failures.js";
import { withSignal } from "./model-call.js";

/** The second argument of `execute` and `needsApproval`. Its other fields depend on the version. */
interface CallContext {
  abortSignal?: AbortSignal | undefined;
}

export type ExecutableTool = Pick<Tool, "inputSchema"> & {
  execute(input: unknown, context: CallContext): unknown;
  needsApproval?: boolean | ((input: unknown, context: object) => boolean | PromiseLike<boolean>);
};

/** The `execute` functions of wrapped tools. */
const wrappers = new WeakSet<object>();

export class ToolStep {
  private readonly target: Delegate | undefined;
  /** The options other than `approval`. */
  private readonly options: StepOptions;
  /** The plan field, if any call may need approval. */
  private readonly approval: unknown;
  private readonly predicate: Exclude<ExecutableTool["needsApproval"], boolean>;

  constructor(
    private readonly name: string,
    private readonly tool: ExecutableTool,
    { approval, ...options }: StepOptions,
  ) {
    if (wrappers.has(tool.execute)) throw new TypeError("it is already durable; wrap it only once");
    const target = delegateOf(tool.execute);
    const { needsApproval } = tool;
    this.target = target;
    // A task's own approval is requested in the child task.
    const defined = target && !isTask(target) ? target.options.approval : undefined;
    const isFixed = typeof approval === "boolean" || Boolean(defined);
    this.approval = expand(
      "approval",
      approval ?? (defined || Boolean(needsApproval) || undefined),
    );
    this.predicate = isFixed || typeof needsApproval !== "function" ? undefined : needsApproval;
    if (target && isTask(target)) {
      taskFields(options);
      this.options = options;
      return;
    }
    if (!target && ["queue", "concurrency", "rate"].some((option) => option in options)) {
      throw new TypeError(
        "for `queue`, `concurrency` or `rate`, use `execute: delegate(step)` with an app.step()",
      );
    }
    const all = { throwOnFailure: true, ...target?.options, ...options } as StepOptions;
    this.options = { ...all, cost: { estimate: { ...FREE, ...expandCost(all.cost)?.estimate } } };
    stepFields(this.options);
  }

  /** Returns the tool to pass to the AI SDK. */
  wrapped(): ExecutableTool {
    const execute = (input: unknown, context: CallContext) => {
      const task = activeTask();
      if (task) return this.call(task, input, context);
      if (this.target) return this.target(input);
      const body = asStep((_, attempt) => this.execute(input, context, attempt));
      return runPlain(this.name, body);
    };
    wrappers.add(execute);
    return { ...this.tool, execute, needsApproval: this.asksCaller.bind(this) };
  }

  /** Inside a task the server asks for the approval, so the AI SDK must not end its loop. */
  private asksCaller(input: unknown, context: object): boolean | PromiseLike<boolean> {
    const attempt = activeAttempt();
    // An error in `execute` would only reach the model.
    if (attempt) {
      throw new Permanent(
        `the tool ${this.name} was called inside step ${attempt.step}, but steps cannot make ` +
          "durable calls; for a sub-agent, define a task and use `execute: delegate(task)`",
      );
    }
    if (activeTask() || !this.approval) return false;
    return this.predicate?.call(this.tool, input, context) ?? !this.predicate;
  }

  private async call(task: TaskScope, input: unknown, context: CallContext): Promise<unknown> {
    const { execution, prefix } = task;
    const { target, predicate, options, approval } = this;
    const forModel = (spec: CallSpec): CallSpec => ({
      ...spec,
      read: (entry) => readForModel(entry, spec.read ?? outputOf),
      signal: context.abortSignal,
    });
    const guarded = (spec: CallSpec): CallSpec => ({
      ...forModel(spec),
      step: { ...spec.step, approval },
      needsApproval: predicate?.bind(this.tool, input, context),
    });
    if (!target) {
      const spec = this.inline(input, options, (args, attempt) => this.run(args, context, attempt));
      const bound = { closure: this.tool.execute, instance: this.tool, args: [input, context] };
      const call = guarded(spec);
      const code = bind(call.step, spec.body, bound, execution.definition);
      return execution.call(prefix, { ...call, ...code });
    }
    if (!isTask(target)) return execution.amending(guarded, () => target(input, options));
    // The step that starts a task cannot have an approval, so another step approves its input.
    const gate = () => this.inline(input, { cost: { estimate: FREE } }, (args) => args);
    const approved = approval ? await execution.call(prefix, guarded(gate())) : input;
    return execution.amending(forModel, () => target(approved, options));
  }

  /** Unlike `runStep`, this stores the arguments, so that approvals and `repeats` can see them. */
  private inline(
    input: unknown,
    options: StepOptions,
    run: Handler<unknown>,
  ): CallSpec & { body: Handler } {
    const { name } = this;
    const args = new Snapshot(input, `${name}.input`);
    const execute: Handler<unknown> = async (stored, attempt) => {
      const isModified = !isDeepStrictEqual(stored, decode(args.json));
      return run(isModified ? await this.parse(stored) : input, attempt);
    };
    const body = stepHandler(
      { name, output: "json" },
      execute,
      activeTask()?.execution.definition.registry,
    );
    const step = { uses: name, ...stepFields(options), args };
    return { name, target: `tool:${name}`, kind: "inline", args, step, body };
  }

  /** As in the AI SDK, an exception goes to the model at once, unless the tool has `retry`. */
  private async run(input: unknown, context: CallContext, attempt: Attempt): Promise<unknown> {
    const options = withSignal(context, attempt);
    try {
      return await this.execute(input, options, attempt);
    } catch (error) {
      const isRetried = this.options.retry !== undefined || options.abortSignal?.aborted;
      throw isRetried || isControlError(error) ? error : permanent(error);
    }
  }

  /** The output of a generator is its last value. */
  private async execute(input: unknown, context: CallContext, attempt: Attempt): Promise<unknown> {
    const result = this.tool.execute(input, context);
    if (!isAsyncIterable(result)) return result;
    let last: unknown;
    for await (last of result) attempt.signal.throwIfAborted();
    return last;
  }

  /** Validates arguments that an approver or operator changed. */
  private async parse(modified: unknown): Promise<unknown> {
    const parsed = await asSchema(this.tool.inputSchema).validate?.(modified);
    if (!parsed) return modified;
    if (!parsed.success) {
      throw new Permanent(`the modified arguments are invalid: ${parsed.error.message}`);
    }
    // The approver saw values that the schema had already transformed.
    const [used, approved] = [copy(parsed.value, "input"), modified].map((it) => Object(it));
    const changed = Object.keys(approved).find(
      (key) => !isDeepStrictEqual(approved[key], used[key]),
    );
    if (changed === undefined) return parsed.value;
    throw new Permanent(`the tool's schema would change or drop the modified \`${changed}\``);
  }
}

/** The AI SDK sends an error's message to the model, to which a step ID means nothing. */
function readForModel(entry: JournalEntry, read: (entry: JournalEntry) => unknown): unknown {
  try {
    return read(entry);
  } catch (error) {
    if (error instanceof CallError) error.message = messageForModel(error, entry);
    throw error;
  }
}

function messageForModel(error: CallError, { status, message, note }: JournalEntry): string {
  if (error instanceof Rejected) {
    return `An approver rejected this call, so it did not run.${note ? ` Note: ${note}` : ""}`;
  }
  if (error instanceof Expired) return "This call was not approved in time, so it did not run.";
  if (error instanceof Skipped) return "An operator skipped this call.";
  if (error instanceof StepFailed && message) return message;
  // A child task's ID differs in a fork, and would change the conversation.
  return message?.replace(/^task \S+, 1 of 1, /, "The task ") ?? `This call was ${status}.`;
}

function isAsyncIterable(value: unknown): value is AsyncIterable<unknown> {
  return typeof (value as AsyncIterable<unknown> | null)?.[Symbol.asyncIterator] === "function";
}
