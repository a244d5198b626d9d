// Runs each call of one tool as a step.

import { randomUUID } from "node:crypto";
import { isDeepStrictEqual, types } from "node:util";
import { asSchema } from "ai";
import { copy, Snapshot } from "../codec.js";
import { CallCancelled, Permanent } from "../errors.js";
import { callOptions, effectOf } from "../floor.js";
import { stepHandler } from "../functions/bodies.js";
import { type CallSpec, outputOf } from "../functions/call.js";
import {
  activeAttempt,
  activeTask,
  isMisuse,
  misuse,
  runInStep,
  type TaskScope,
} from "../functions/context.js";
import { type StepOptions, stepFields, taskFields } from "../functions/definitions.js";
import { guardOf, inTask, LOCAL_TASK, lostContext, unguarded } from "../functions/direct-calls.js";
import type { Class } from "../functions/own-data/classes.js";
import { canInspect } from "../functions/own-data/inspector.js";
import { unrecorded } from "../functions/own-data/ownership.js";
import { wrappedTools } from "../functions/own-data/reach.js";
import { prepareTool } from "../functions/own-data/recording.js";
import type { Covers } from "../functions/protocol.js";
import type { Handler } from "../handler.js";
import { FREE } from "../models/budget.js";
import { expand, expandCost } from "../plan.js";
import { checkDefaults, declareDefaults } from "../values/defaults.js";
import { shapeOf } from "../values/json-schema.js";
import { isSchema } from "../values/schema.js";
import { fieldNames, mergeSensitive } from "../values/sensitive.js";
import { Attempt } from "../worker/attempt.js";
import { MemoryBackend } from "../worker/memory-backend.js";
import { markNotSent } from "../worker/outcome.js";
import { type Delegate, delegateOf, isDefinition, isTask } from "./delegate.js";
import { attemptsWithTools } from "./failures.js";
import { inFinishOrder } from "./finish-order.js";
import {
  checkModel,
  HANDLING,
  noteHandled,
  noteToolCall,
  refuseInStep,
  SENSITIVE,
  stop,
} from "./guard.js";
import type { ApprovalCheck, CallContext, ExecutableTool } from "./provider-types.js";
import { jsonOf } from "./results.js";
import { classesWith } from "./stored-errors.js";
import { type Decision, takeDecision } from "./tool-approval.js";
import { isAsyncIterable, ToolCall, type ToolDefinition } from "./tool-call.js";
import { forModel } from "./tool-errors.js";
import { checksOrigin, createdByTask, noteWrapped, outlivesTask } from "./tool-origin.js";
import { Transcript } from "./transcript.js";

/** The approval of one call: its plan field, and a function that may waive it. */
interface Gate {
  approval: unknown;
  check?: CallSpec["needsApproval"];
  /** Set if that function is known to waive it. */
  isWaived?: boolean;
}

/** Leaves room for the context in the limit on `covers`. The worker checks a larger schema alone. */
const PARAMETERS_CHARS_MAX = 8 * 1024;

interface Settings extends StepOptions {
  name: string;
  defaultApproval: StepOptions["approval"];
}

export class ToolStep {
  private readonly target: Delegate | undefined;
  /** The options other than `approval`. */
  private readonly options: StepOptions;
  /** The plan field, if any call may need approval. */
  private readonly approval: unknown;
  /** Whether the options decide on approval, whatever the AI SDK's settings say. */
  private readonly isFixed: boolean;
  private readonly hasApprovalOption: boolean;
  private readonly predicate: ApprovalCheck | undefined;
  private readonly definition: ToolDefinition;
  /** A setting that only a step of its own can honour. */
  private readonly stepSetting: string | undefined;
  /** An option that the AI SDK cannot enforce outside a task. */
  private readonly guard: string | undefined;
  private described: Covers | undefined;

  constructor(
    /** The name by which the model calls the tool. */
    private readonly key: string,
    private readonly tool: ExecutableTool,
    { name, approval: own, defaultApproval, ...options }: Settings,
    classes: readonly Class[],
    /** Whether the application answers the AI SDK's approval requests itself. */
    private readonly interruptions: boolean,
  ) {
    if (wrappedTools.has(tool.execute))
      throw new TypeError("it is already durable; wrap it only once");
    if (isDefinition(tool.execute)) {
      throw new TypeError(
        `to run a task or step, write \`execute: delegate(${tool.execute.name})\``,
      );
    }
    const isRetried = options.retry !== undefined;
    const isLocal = activeTask() !== undefined;
    this.definition = { name, tool, classes: classesWith(classes), isRetried, isLocal };
    unrecorded(this);
    const target = delegateOf(tool.execute);
    const needsApproval = !interruptions && tool.needsApproval;
    this.target = target;
    // A task's own approval is requested in the child task.
    const defined = target && !isTask(target) ? target.options.approval : undefined;
    const approval = own ?? defaultApproval;
    const isFixed = typeof approval === "boolean" || Boolean(defined);
    this.isFixed = isFixed;
    this.hasApprovalOption = approval !== undefined;
    const required = approval ?? (defined || Boolean(needsApproval) || undefined);
    // Neither `true` nor a default may replace more specific approvers.
    const terms = [own, defined, defaultApproval].find((it) => it && it !== true);
    const call = { approval: defined ? own : required && (terms ?? required), ...options };
    const floor =
      target && (isTask(target) ? { ...target.options, approval: false } : target.options);
    const merged = callOptions(target?.name ?? name, floor ?? {}, call) as StepOptions;
    // A default names the approvers only if the definition has no terms.
    const isDefault = defined === true && own === undefined;
    this.approval = expand("approval", (isDefault && terms) || merged.approval);
    this.guard = guardOf({ ...options, approval: approval ?? false });
    this.predicate = isFixed || typeof needsApproval !== "function" ? undefined : needsApproval;
    const settings = { delegate: target, approval: this.approval || undefined, ...options };
    this.stepSetting = Object.entries(settings).find(([, value]) => value !== undefined)?.[0];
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
    const { approval: _, ...rest } = merged;
    const all = { throwOnFailure: true, ...rest };
    // Like an exception, a timeout ends the call. Only the loss of its worker repeats a tool.
    if (!target && all.timeout) all.retry ??= 1;
    this.options = { ...all, cost: { estimate: { ...FREE, ...expandCost(all.cost)?.estimate } } };
    stepFields({ ...this.options, approval: Boolean(this.approval) });
  }

  /** Returns the tool to pass to the AI SDK. */
  wrapped(): ExecutableTool {
    const { tool, key } = this;
    const execute = (input: unknown, context: CallContext) => {
      const task = activeTask();
      if (!task) return this.runWithoutTask(input, context);
      const values = this.call(task, input, context);
      const isGenerator = types.isGeneratorFunction(tool.execute);
      return isGenerator ? each(values) : values.then((all) => all.at(-1));
    };
    const onInputAvailable = async (context: CallContext) => {
      // An error in `execute` would only reach the model.
      this.checkPlace();
      await tool.onInputAvailable?.(context);
      const task = activeTask();
      if (task && !this.interruptions) noteToolCall(task.execution, context, key);
    };
    wrappedTools.set(execute, { closure: tool.execute, self: tool });
    noteWrapped(tool);
    const { execution } = activeTask() ?? {};
    const subject = { label: `the tool ${key}`, closure: tool.execute, self: tool };
    if (execution && !outlivesTask(tool)) prepareTool(execution, subject);
    const needsApproval = unrecorded(this.asksCaller.bind(this));
    // These must see the same `this` as `execute`, and a spread would drop those of a class.
    const hooks = ["toModelOutput", "onInputStart", "onInputDelta"].flatMap((name) => {
      const hook: unknown = Reflect.get(tool, name);
      return typeof hook === "function" ? [[name, hook.bind(tool)]] : [];
    });
    return {
      ...tool,
      ...Object.fromEntries(hooks),
      execute,
      onInputAvailable: unrecorded(onInputAvailable),
      needsApproval,
      ...{ [HANDLING]: "step", [SENSITIVE]: fieldNames(this.target?.options ?? {}, this.options) },
    };
  }

  /** Refuses a call that is not made by a task, if it needs to be a step. */
  private checkPlace(): void {
    const { key, guard } = this;
    refuseInStep(key, this.stepSetting);
    if (guard && !inTask()) throw unguarded(`the tool ${key}`, guard, "the unwrapped tool");
    const refusal = lostContext(`the tool ${key}`);
    if (refusal) throw refusal;
  }

  /** If the server asks for the approval, the AI SDK must not end its loop. */
  private asksCaller(input: unknown, context: CallContext): boolean | PromiseLike<boolean> {
    const task = activeTask();
    if (task) noteHandled(task.execution, context.toolCallId);
    if (this.interruptions && (task || !this.approval)) {
      const { needsApproval: own = false } = this.tool;
      return typeof own === "function" ? own.call(this.tool, input, context) : own;
    }
    if (!this.approval) return false;
    // AI SDK 6 denies a call that the history approves, unless the tool still asks for approval.
    if (task) return isResumed(context);
    return this.predicate?.call(this.tool, input, context) ?? !this.predicate;
  }

  /** In a step, the call is part of that step. Elsewhere it gets its own `currentAttempt()`. */
  private runWithoutTask(input: unknown, context: CallContext): unknown {
    this.checkPlace();
    if (this.target) return this.target(input);
    const outer = activeAttempt();
    const isNested = outer && !outer.task.startsWith(LOCAL_TASK);
    if (isNested) attemptsWithTools.add(outer);
    const ids = { task: LOCAL_TASK + randomUUID(), step: this.definition.name };
    const attempt = isNested ? outer : new Attempt(new MemoryBackend({}, ids));
    const checkAccess = () => refuseInStep(this.key, "currentAttempt()");
    const inStep = (run: () => unknown) => runInStep({ attempt, checkAccess }, run);
    const result = inStep(() => this.tool.execute(input, context));
    if (!isAsyncIterable(result)) return result;
    const values = result[Symbol.asyncIterator]();
    const next = () => inStep(() => values.next());
    return { [Symbol.asyncIterator]: () => ({ next, return: values.return?.bind(values) }) };
  }

  /** Returns the tool's preliminary results, followed by its result. */
  private async call(task: TaskScope, input: unknown, context: CallContext): Promise<unknown[]> {
    const { execution } = task;
    const { toolCallId, abortSignal } = context;
    noteHandled(execution, toolCallId);
    const unwrapped = checkModel(execution);
    if (unwrapped) return stop(execution, unwrapped);
    const decision = takeDecision(execution, { toolName: this.key, toolCallId });
    const gate = this.gate(decision, this.predicate?.bind(this.tool, input, context));
    Transcript.of(execution)?.noteCall(input, context);
    try {
      const values = this.target
        ? [await this.callTarget(task, input, context, gate)]
        : await this.callInline(task, input, context, gate);
      Transcript.of(execution)?.noteResult(toolCallId, values.at(-1), !!this.tool.toModelOutput);
      return values;
    } catch (error) {
      Transcript.of(execution)?.noteError(toolCallId, error);
      if (isMisuse(error)) return stop(execution, error);
      if (error instanceof CallCancelled) abortSignal?.throwIfAborted();
      throw error;
    }
  }

  private gate(decision: Decision | undefined, check: Gate["check"]): Gate {
    if (!decision || this.isFixed) return { approval: this.approval, check };
    const { needsApproval, reason, isComputed } = decision;
    const own = this.hasApprovalOption && (this.approval as object);
    const approval = reason ? { says: reason, ...own } : own || expand("approval", true);
    if (isComputed) return { approval, check: () => needsApproval, isWaived: !needsApproval };
    return { approval: needsApproval || own ? approval : undefined };
  }

  private async callInline(
    { execution, prefix }: TaskScope,
    input: unknown,
    context: CallContext,
    gate: Gate,
  ): Promise<unknown[]> {
    const options = { ...this.options, approval: Boolean(gate.approval) };
    const isGuarded = options.approval || effectOf(options) !== "none";
    const asks = options.approval && !gate.isWaived;
    // Without the inspector, only a tool that its task has not created can run.
    const needsOrigin = isGuarded || (this.definition.isLocal && !canInspect());
    if (needsOrigin && checksOrigin(execution, this.key, this.tool, asks)) {
      return new Promise(() => {});
    }
    const call = new ToolCall(this.definition, context, execution, isGuarded);
    const spec = this.inline(input, options, (args, attempt) => {
      if (attempt.approved && !outlivesTask(this.tool)) throw markNotSent(createdByTask(this.key));
      return call.run(args, attempt);
    });
    const covers = () => ({ ...this.describeInput(), context: call.cover() });
    const ordered = inFinishOrder(execution, {
      ...withGate(spec, gate),
      body: spec.body,
      ...(isGuarded && { covers }),
      signal: context.abortSignal,
      recording: call.recording,
      listsChanges: () => call.recording.hasData,
      read: (entry) => call.read(entry),
    });
    const result = await execution.call(prefix, ordered);
    return [...call.preliminary, result];
  }

  private async callTarget(
    { execution, prefix }: TaskScope,
    input: unknown,
    context: CallContext,
    gate: Gate,
  ): Promise<unknown> {
    const target = this.target as Delegate;
    const asTool = (spec: CallSpec) => delegated(spec, context);
    const gated = (spec: CallSpec) => withGate(asTool(spec), gate);
    const run = async (amend: typeof asTool, args: unknown) => {
      const { actions } = execution;
      const result = execution.amending(amend, async () => target(args, this.options));
      if (execution.actions > actions) return result;
      // No call was made, so an error is about the delegation itself.
      return result.catch((error) => Promise.reject(misuse(`the tool ${this.key}: ${error}`)));
    };
    if (!isTask(target)) return run(gated, input);
    if (!gate.approval) return run(asTool, input);
    // The step that starts a task cannot have an approval, so another step approves its input.
    const masking = mergeSensitive(target.options, this.options);
    const options = { effect: "none" as const, cost: { estimate: FREE }, ...masking };
    const covers = () => this.describeInput();
    const approval = { ...this.inline(input, options, (args) => args), covers };
    return run(asTool, await execution.call(prefix, gated(approval)));
  }

  /** Unlike `runStep`, this stores the arguments, so that approvals and `repeats` can see them. */
  private inline(
    input: unknown,
    options: StepOptions,
    run: Handler<unknown>,
  ): CallSpec & { body: Handler } {
    const { name } = this.definition;
    const args = new Snapshot(jsonOf(input), `${name}.input`);
    const execute: Handler<unknown> = async (stored, attempt) => {
      const output = await run(await this.argumentsOf(stored, input, attempt), attempt);
      // Only an encoded result may have the reserved field `$typescript`.
      return new Snapshot(output, "output");
    };
    const body = stepHandler(
      { name, output: "json" },
      execute,
      activeTask()?.execution.definition.registry,
    );
    const step = { uses: name, ...stepFields(options), args };
    return { name, target: `tool:${name}`, kind: "inline", args, step, body };
  }

  /** Returns what the server needs to show and check an approver's changes to the arguments. */
  private describeInput(): Covers {
    if (this.described) return this.described;
    const { inputSchema } = this.tool;
    const parameters = shapeOf(asSchema(inputSchema).jsonSchema as object);
    const fits = JSON.stringify(parameters).length <= PARAMETERS_CHARS_MAX;
    const defaults = declareDefaults(isSchema(inputSchema) ? inputSchema : undefined);
    this.described = { ...defaults, ...(fits && { parameters }) };
    return this.described;
  }

  /** Returns the stored arguments. The AI SDK's `input` stands for them only to keep their types. */
  private async argumentsOf(stored: unknown, input: unknown, attempt: Attempt): Promise<unknown> {
    if (attempt.approved && isDeepStrictEqual(stored, input)) return stored;
    if (isDeepStrictEqual(stored, copy(jsonOf(input), "input"))) return input;
    const { inputSchema } = this.tool;
    try {
      const parsed = await this.parse(stored);
      if (attempt.approved && isSchema(inputSchema))
        checkDefaults("input", inputSchema, stored, parsed);
      return parsed;
    } catch (error) {
      throw markNotSent(error);
    }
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

function withGate(spec: CallSpec, { approval, check }: Gate): CallSpec {
  return { ...spec, step: { ...spec.step, approval }, needsApproval: check };
}

function delegated(spec: CallSpec, { abortSignal: signal }: CallContext): CallSpec {
  const read: CallSpec["read"] = (entry) => {
    try {
      return (spec.read ?? outputOf)(entry);
    } catch (error) {
      throw forModel(error, entry);
    }
  };
  return { ...spec, read, signal };
}

/** Whether the history ends with the answer to an approval request for this call. */
function isResumed({ toolCallId, messages = [] }: CallContext): boolean {
  const last = messages.at(-1);
  if (last?.role !== "tool") return false;
  const answered = last.content.flatMap((it) => ("approvalId" in it ? it.approvalId : []));
  const { content = "" } = messages.findLast((it) => it.role === "assistant") ?? {};
  return (typeof content === "string" ? [] : content).some(
    (it) =>
      it.type === "tool-approval-request" &&
      it.toolCallId === toolCallId &&
      answered.includes(it.approvalId),
  );
}

async function* each(values: Promise<unknown[]>): AsyncIterable<unknown> {
  yield* await values;
}
