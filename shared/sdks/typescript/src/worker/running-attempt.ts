// Drives one attempt: feeds events to its state machine and performs the resulting actions.

import { setMaxListeners } from "node:events";
import type { Snapshot } from "../codec.js";
import { ApiError, AttemptEnded, LimitReached, Permanent } from "../errors.js";
import type { Completion } from "../functions/protocol.js";
import type { Handler } from "../handler.js";
import { AttemptMachine } from "../machine/machine.js";
import type {
  Action,
  HeartbeatAnswer,
  Input,
  ProgressNews,
  ReportAnswer,
  ReportedFailure,
} from "../machine/types.js";
import { inTrace } from "../tracing.js";
import { ARTIFACT_MS, download } from "../transport/artifacts.js";
import type { RequestTerms } from "../transport/channel.js";
import { type Call, type Http, LONG_POLL_MS, RESPONSE_MS } from "../transport/http.js";
import { isTransient, pause } from "../transport/retry.js";
import type { Schemas } from "../types.js";
import type { Workspaces } from "../workspace/workspaces.js";
import { isFenced, reportAnswer } from "./answers.js";
import { Additions, Attempt, type AttemptBackend, type Effect } from "./attempt.js";
import { AttemptLog } from "./attempt-log.js";
import { AttemptWorkspace } from "./attempt-workspace.js";
import { ChunkWriter } from "./chunk-writer.js";
import type { ClaimKeeper, KeptClaim } from "./claim-keeper.js";
import { type Clock, SYSTEM_CLOCK } from "./clock.js";
import { type Cost, fromMicros, type Headroom, unlessEmpty } from "./costs.js";
import { DeclaredEffect, HANDLER_EFFECT } from "./declared-effect.js";
import { EffectExchange } from "./effect-exchange.js";
import { type CallListener, HandlerCall } from "./handler-call.js";
import type { Masker } from "./masker.js";
import { type Failure, failed, type Outcome, thrown } from "./outcome.js";
import { runInScope } from "./process-guard.js";

/** The timeout of a heartbeat. The next one is due by then. */
const HEARTBEAT_MS = 10_000;
/** Without a socket, an attempt polls for cancellation after this long. Short ones never do. */
const POLL_AFTER_MS = 250;
/** With this `cause`, the API refuses `not_happened` until the worker reports again. */
const STILL_RUNNING = "StillRunning: the handler has not returned";
/** How long the end of an abandoned handler is offered to an API that is unavailable. */
const LATE_REPORT_MS = 10 * 60_000;

/** The HTTP route of each request that can travel over the worker's socket. */
const ROUTES = {
  heartbeat: () => ["heartbeat"],
  complete: () => ["complete"],
  hand_back: () => ["hand-back"],
  sync: () => ["sync"],
  reserve: () => ["reserve"],
  headroom: () => ["headroom"],
  intent: (name: string) => ["effects", name],
  receipt: (name: string) => ["effects", name, "receipt"],
  not_landed: (name: string) => ["effects", name, "not-landed"],
};

export interface AttemptRequest extends RequestTerms {
  type: keyof typeof ROUTES;
  /** The name of the effect that it is about. */
  name?: string;
  /** Includes the attempt's `holder`. */
  body: object;
  /** Whether the attempt no longer needs its slot. */
  release?: boolean;
}

/** The worker, as its attempts see it. */
export interface AttemptHost {
  readonly http: Http;
  readonly id: string;
  readonly workspaces: Workspaces;
  readonly keeper?: ClaimKeeper | undefined;
  /** Sends a request over the socket. Returns `undefined` if HTTP must be used instead. */
  request(attempt: RunningAttempt, request: AttemptRequest): Promise<unknown> | undefined;
  /** Frees the attempt's slot. Idempotent. */
  release(attempt: RunningAttempt): void;
  /** Called once the attempt has nothing left to report. */
  onEnded(attempt: RunningAttempt): void;
}

export class RunningAttempt implements AttemptBackend, CallListener {
  /** Set by the pool that runs it. */
  key = "";
  readonly additions = new Additions();
  readonly holder: { worker: string; attempt: number; epoch: number };

  private readonly label: string;
  private readonly machine: AttemptMachine;
  readonly call: HandlerCall;
  readonly kept: KeptClaim | undefined;
  /** The effects in progress, by name. */
  private readonly effects = new Map<string, EffectExchange>();
  private readonly artifacts = new Set<string>();
  private declared: DeclaredEffect | undefined;
  private attemptLog: AttemptLog | undefined;
  private chunks: ChunkWriter | undefined;
  private workspace: AttemptWorkspace | undefined;
  private details: string | undefined;
  private outcome: Outcome | undefined;
  /** Why the API rejected the handler's outcome. */
  private rejection = "";
  private reports = 0;
  private needsReport = true;
  /** Whether the attempt was stopped on purpose, so that its failure is no news. */
  private isCancelled = false;
  private hasEffects = false;
  /** Whether the API was told that the handler is still running. */
  private isLeftRunning = false;
  private lateOutcome: Outcome | undefined;
  /** The calls of `send` that have not settled. One that has timed out outlives its handler. */
  private sending = 0;
  private completed: Completion | undefined;
  private wakeAt = Infinity;
  private cancelWake: (() => void) | undefined;
  private pollTimer: NodeJS.Timeout | undefined;
  private ended: AbortController | undefined;

  constructor(
    private readonly host: AttemptHost,
    readonly claim: Schemas["Claim"],
    private readonly handler: Handler | undefined,
    requestedAt: number,
    masker: Masker,
    /** Receives the response to a successful completion, if any, when the attempt ends. */
    private readonly onEnded?: (completion: Completion | undefined) => void,
    readonly clock: Clock = SYSTEM_CLOCK,
  ) {
    this.label = `standfast: ${claim.task}/${claim.step}`;
    this.call = new HandlerCall(this.label, claim, masker);
    this.holder = { worker: host.id, attempt: claim.attempt, epoch: claim.epoch };
    const retry_jitter_permille = Math.floor(Math.random() * 250);
    this.kept = host.keeper?.keep(claim, requestedAt);
    const terms = {
      requested_at_ms: requestedAt,
      expires_ms: claim.expires_ms,
      heartbeat_ms: claim.heartbeat_ms,
      attempt_deadline_ms: claim.attempt_deadline_ms,
      heartbeat_timeout_ms: claim.heartbeat_timeout_ms,
    };
    this.machine = new AttemptMachine(terms, { retry_jitter_permille }, clock.now());
  }

  get signal(): AbortSignal {
    return this.call.signal;
  }

  get workspacePath(): string | undefined {
    return this.workspace?.path;
  }

  get holdsClaim(): boolean {
    return this.machine.holdsClaim(this.clock.now());
  }

  /** Passes an event to the state machine and starts the resulting actions. */
  handle(input: Input): void {
    // A call that has blocked the event loop has kept its function from reporting progress.
    if (this.kept?.hasCalls && input.type !== "progress")
      this.handle({ type: "progress", details: false });
    this.isCancelled ||= input.type === "cancel_notice";
    for (const action of this.machine.handle(this.clock.now(), input)) this.perform(action);
    const at = this.machine.nextWake();
    // Waking early is harmless, and cheaper than replacing the timer after every event.
    if (at === undefined || at >= this.wakeAt) return;
    this.cancelWake?.();
    this.wakeAt = at;
    this.cancelWake = this.clock.at(at, () => {
      this.wakeAt = Infinity;
      this.handle({ type: "time_passed" });
    });
  }

  /** Lets the handler start, after restoring its workspace if it has one. */
  prepare(): void {
    const { task, step, workspace } = this.claim;
    if (!workspace) {
      this.handle({ type: "handler_ready" });
      return;
    }
    this.workspace = new AttemptWorkspace();
    const source = { task, step, snapshot: workspace.snapshot ?? null, holder: this.holder };
    void this.workspace.restore(this.host.workspaces, source).then((failure) => {
      if (failure) this.endHandler(failure, false);
      else this.handle({ type: "handler_ready" });
    });
  }

  startHandler(effectKey: string | undefined): void {
    const { handler, claim } = this;
    const run = () => handler?.(claim.input as never, new Attempt(this, effectKey));
    this.call.start(() => inTrace(claim.traceparent, run), this);
  }

  onOutcome(outcome: Outcome, isStray: boolean): void {
    const lost = this.additions.effectCalls.find((call) => call.isLost);
    if (lost && outcome.status === "succeeded") this.onOutcome(thrown(lost.notAwaited()), true);
    else if (this.workspace && outcome.status === "succeeded") {
      // Saving counts as part of the handler, so a cancellation grants it the same time.
      void this.workspace.save().then((unsaved) => this.record(outcome, isStray, unsaved));
    } else this.record(outcome, isStray);
  }

  private record(outcome: Outcome, isStray: boolean, unsaved?: Failure): void {
    const end = (reported: Outcome) => this.endHandler(reported, isStray);
    // After a stray error the handler is still running, and may yet send.
    if (outcome.status === "failed" && outcome.notSent && !isStray && !this.hasEffects) {
      outcome.effect = { not_landed: "not_sent" };
    }
    if (!this.declared || !this.needsReport) end(unsaved ?? outcome);
    else void this.declared.finish(outcome, isStray, unsaved).then(end);
  }

  private endHandler(outcome: Outcome, awaitsEffects: boolean): void {
    this.outcome = outcome;
    if (outcome.status === "failed" && outcome.class !== "cancelled" && !this.isCancelled) {
      this.warnOfFailure(outcome);
    }
    const end = () => this.handle({ type: "handler_ended", result: outcome });
    // An unrelated error must not lose the receipt of an effect that is in flight.
    if (awaitsEffects)
      void Promise.allSettled([...this.effects.values()].map(({ result }) => result)).then(end);
    else end();
  }

  protected warnOfFailure({ error, message }: Failure): void {
    const text = this.call.masker.error(error?.stack ?? message, error?.type);
    console.warn(`${this.label}: attempt ${this.claim.attempt} failed: ${text}`);
  }

  /** Notes that the server has already ended the attempt, as it does when a function suspends. */
  skipReport(): void {
    this.needsReport = false;
  }

  onStopped(): void {
    this.workspace?.discard();
    if (this.machine.isOver) this.host.release(this);
  }

  onSettled(outcome?: Outcome): void {
    this.lateOutcome = outcome;
    void this.reportLateEnd();
  }

  /** Runs the `send` function of one of the handler's effects. */
  async whileSending(send: () => unknown): Promise<unknown> {
    this.sending++;
    try {
      return await this.inScope(send);
    } finally {
      this.sending--;
      void this.reportLateEnd();
    }
  }

  private get maySend(): boolean {
    return this.call.isUnsettled || this.sending > 0;
  }

  /** Reports that an abandoned handler has returned, with its receipt if it succeeded. */
  private async reportLateEnd(): Promise<void> {
    if (!this.isLeftRunning || this.maySend || !this.machine.isOver) return;
    this.isLeftRunning = false;
    const send = async (route: string[], fields: object | undefined) => {
      if (!fields) return;
      try {
        await this.host.http.send(this.request(route, fields), LATE_REPORT_MS);
      } catch (error) {
        if (!isFenced(error)) console.warn(`${this.label}: its late end was not stored: ${error}`);
      }
    };
    // With a receipt, the task would continue without the files that the handler has changed.
    const receipt = this.workspace ? undefined : this.declared?.lateReceipt(this.lateOutcome);
    await send(["effects", HANDLER_EFFECT, "receipt"], receipt);
    await send(["complete"], { outcome: failed("cancelled", "it returned late") });
  }

  log(line: string): void {
    if (this.machine.isOver) return;
    this.attemptLog ??= new AttemptLog((data, offset) => {
      const query = { ...this.holder, offset };
      return this.host.http.once(
        { method: "POST", path: this.path("log"), query, data },
        this.endSignal(),
      );
    });
    this.attemptLog.append(line);
  }

  flushLog(): Promise<void> | undefined {
    return this.attemptLog?.drain();
  }

  progress(details: string): void {
    this.details = details;
    this.kept?.progress(details);
    this.handle({ type: "progress", details: true });
  }

  effect(effect: Effect<unknown>): Promise<unknown> {
    const { name } = effect;
    this.endSignal().throwIfAborted();
    if (this.effects.has(name)) {
      throw new Permanent(
        `effect ${name} is already running; concurrent effects need distinct names`,
      );
    }
    const exchange = new EffectExchange(this, effect);
    this.effects.set(name, exchange);
    this.hasEffects = true;
    const request = () =>
      this.handle({ type: "effect_requested", effect: name, ...exchange.terms });
    if (this.declared) void this.declared.withdraw().then(request);
    else request();
    return exchange.result.finally(() => this.effects.delete(name));
  }

  emit(chunk: Snapshot): void {
    if (this.machine.isOver) return;
    const upload = (batch: object, signal: AbortSignal) =>
      this.host.http.send(
        { ...this.request(["chunks"], batch), retryMsMax: 1000 },
        Infinity,
        signal,
      );
    this.chunks ??= new ChunkWriter(this.label, upload, this.endSignal());
    this.chunks.append(chunk);
  }

  async source(name: string, version: string): Promise<void> {
    try {
      await this.askLease("sources", { name, version });
    } catch (error) {
      const isInvalid = error instanceof ApiError && error.status === 422;
      throw isInvalid ? new Permanent(`invalid data source: ${error.message}`) : error;
    }
  }

  async reserve(more: Cost): Promise<void> {
    await this.askLease("reserve", { cost: this.additions.costs.total(more) });
  }

  async headroom(cost: Cost): Promise<Headroom> {
    const room = await this.askLease<Schemas["HeadroomResponse"]>("headroom", { cost });
    return { reserved: fromMicros(room.reserved_micros), unspent: fromMicros(room.unspent_micros) };
  }

  private async askLease<T extends { stop?: boolean }>(
    type: "reserve" | "headroom" | "sources",
    fields: object,
  ): Promise<T> {
    const signal = AbortSignal.any([this.signal, this.endSignal()]);
    const body = { ...this.holder, ...fields };
    const overHttp = () => this.host.http.send<T>(this.request([type], body), Infinity, signal);
    const retry = (error: unknown) => (isTransient(error) ? overHttp() : Promise.reject(error));
    let response: T;
    try {
      const sent =
        type === "sources"
          ? undefined
          : this.host.request(this, { type, body, timeoutMs: RESPONSE_MS, signal });
      response = (await (sent?.catch(retry) ?? overHttp())) as T;
    } catch (error) {
      if (!(error instanceof ApiError)) throw error;
      if (error.type === "limit_reached") throw new LimitReached(error.message);
      throw error.type === "fenced" ? new AttemptEnded(error.message) : error;
    }
    if (response.stop) throw new AttemptEnded("the attempt was cancelled");
    return response;
  }

  async upload(name: string, data: string | Uint8Array): Promise<Schemas["ArtifactView"]> {
    const path = this.path("artifacts", name);
    const call = { method: "PUT" as const, path, query: this.holder, data, waitMs: ARTIFACT_MS };
    const view = await this.host.http.send<Schemas["ArtifactView"]>(
      call,
      Infinity,
      this.endSignal(),
    );
    this.artifacts.add(name);
    return view;
  }

  download(artifact: Schemas["InputArtifact"]): Promise<Uint8Array> {
    return download(this.host.http, artifact, Infinity, this.endSignal());
  }

  /** Calls a function of the handler, so that its stray errors fail this attempt. */
  inScope<T>(run: () => T): T {
    return runInScope(this.call, run);
  }

  /** Sends one request. A retry uses HTTP, in case this message is what broke the socket. */
  send<T>(request: AttemptRequest, isRetry: boolean): Promise<T> {
    const { type, name = "", body, timeoutMs } = request;
    const sent = isRetry ? undefined : this.host.request(this, request);
    return (sent as Promise<T> | undefined) ?? this.post(ROUTES[type](name), body, timeoutMs);
  }

  /** Sends one HTTP request about the attempt, without retries. */
  async post<T>(route: string[], fields: object, timeoutMs = RESPONSE_MS): Promise<T> {
    const signal = this.endSignal();
    try {
      return await this.host.http.once<T>({ ...this.request(route, fields), timeoutMs }, signal);
    } catch (error) {
      if (error instanceof ApiError && error.retryAfterMs) await pause(error.retryAfterMs, signal);
      throw error;
    }
  }

  /** Starts polling for cancellation, which the socket announces otherwise. */
  pollForCancellation(): void {
    this.pollTimer ??= setTimeout(() => void this.poll(), POLL_AFTER_MS);
  }

  private async poll(): Promise<void> {
    const signal = this.endSignal();
    const query = { ...this.holder, wait_ms: LONG_POLL_MS };
    const call = {
      method: "GET" as const,
      path: this.path("control"),
      query,
      waitMs: LONG_POLL_MS,
    };
    try {
      while (!(await this.host.http.send<Schemas["ControlAnswer"]>(call, Infinity, signal)).stop) {
        await pause(1000, signal);
      }
    } catch (error) {
      if (!isFenced(error)) return; // heartbeats also detect a cancellation
    }
    this.handle({ type: "cancel_notice" });
  }

  private request(route: string[], fields: object): Call {
    return { method: "POST", path: this.path(...route), body: { ...this.holder, ...fields } };
  }

  private path(...route: string[]): string[] {
    return ["claims", this.claim.task, this.claim.step, ...route];
  }

  /** Returns a signal that is aborted when the attempt ends. Only HTTP requests need one. */
  private endSignal(): AbortSignal {
    if (!this.ended) {
      this.ended = new AbortController();
      setMaxListeners(0, this.ended.signal);
    }
    if (this.machine.isOver) this.ended.abort(new AttemptEnded("the attempt has ended"));
    return this.ended.signal;
  }

  private perform(action: Action): void {
    switch (action.type) {
      case "start_handler":
        this.start();
        break;
      case "cancel_handler":
        this.call.cancel("the attempt was cancelled");
        break;
      case "abandon_handler":
        this.outcome ??= failed("cancelled", "the handler did not stop when it was cancelled");
        this.call.abandon();
        this.workspace?.abort();
        break;
      case "send_heartbeat":
        void this.heartbeat(action.progress);
        break;
      case "complete":
        if (!this.needsReport) this.handle({ type: "report_answered", answer: "accepted" });
        else {
          const outcome = this.outcomeOr(action.failure);
          void this.report("complete", this.completion(outcome), outcome.status === "succeeded");
        }
        break;
      case "hand_back":
        void this.report("hand_back", { ...this.holder, reason: "the worker is shutting down" });
        break;
      case "end":
        this.end();
        break;
      default:
        void this.effects.get(action.effect)?.perform(action);
    }
  }

  private start(): void {
    const { effect } = this.claim;
    // For an idempotent effect, the claim itself is the intent.
    if (!effect || effect.class === "idempotent") {
      this.startHandler(effect?.key);
      return;
    }
    this.hasEffects = true;
    this.declared = new DeclaredEffect(this, effect);
    const { exchange } = this.declared;
    this.effects.set(HANDLER_EFFECT, exchange);
    this.handle({ type: "effect_requested", effect: HANDLER_EFFECT, ...exchange.terms });
  }

  private end(): void {
    this.kept?.release();
    this.cancelWake?.();
    clearTimeout(this.pollTimer);
    this.ended?.abort(new AttemptEnded("the attempt has ended"));
    for (const exchange of this.effects.values()) exchange.end("cancelled");
    this.workspace?.abort();
    if (!this.call.isRunning) {
      this.workspace?.discard();
      this.host.release(this);
    }
    void this.reportLateEnd();
    this.host.onEnded(this);
    this.onEnded?.(this.completed);
  }

  private async heartbeat(progress: ProgressNews): Promise<void> {
    const details = progress === "details" ? this.details : undefined;
    const body = { ...this.holder, details, cost: unlessEmpty(this.additions.costs.total()) };
    const [timeoutMs, sentAt] = [HEARTBEAT_MS, this.clock.now()];
    let answer: HeartbeatAnswer;
    try {
      const request = { type: "heartbeat", body, timeoutMs } as const;
      const { stop, expires_ms } = await this.send<Schemas["HeartbeatAnswer"]>(request, false);
      this.kept?.renewed(sentAt);
      answer = { status: stop ? "end_requested" : "renewed", expires_ms };
    } catch (error) {
      answer = { status: isFenced(error) ? "refused" : "unreachable" };
    }
    this.handle({ type: "heartbeat_answered", answer });
  }

  private async report(
    type: "complete" | "hand_back",
    body: object,
    isSuccess = false,
  ): Promise<void> {
    if (this.attemptLog || this.chunks) {
      await Promise.all([this.attemptLog?.finish(), this.chunks?.finish()]);
    }
    let answer: ReportAnswer = "accepted";
    try {
      const request = { type, body, timeoutMs: RESPONSE_MS, release: !this.call.isRunning };
      // Only a response over the socket has the call's journal entry.
      const sent = this.reports++ === 0 ? this.host.request(this, request) : undefined;
      const response = await (sent ?? this.send(request, true));
      if (sent && isSuccess) this.completed = response as Completion;
      for (const { pointer, message } of (response as Schemas["Settled"])?.errors ?? []) {
        const shown = this.call.masker.error(message);
        console.warn(`${this.label}: an added step was rejected: ${pointer}: ${shown}`);
      }
    } catch (error) {
      answer = reportAnswer(error);
      this.warn(answer, error as Error);
      if (answer === "refused") this.rejection = (error as Error).message;
    }
    this.handle({ type: "report_answered", answer });
  }

  private warn(answer: ReportAnswer, error: Error): void {
    if (answer === "unreachable" && !this.machine.isOver) {
      this.host.http.warn(error);
      return;
    }
    if (answer === "fenced" && this.isCancelled && !this.claim.effect) return;
    const hint =
      answer === "fenced" && !this.signal.aborted && !this.holdsClaim
        ? " The claim expired. With `node --permission`, a step that blocks needs `--allow-worker`."
        : "";
    const shown = answer === "refused" ? this.call.masker.error(error.message) : error.message;
    console.warn(`${this.label}: the outcome was not stored: ${shown}.${hint}`);
  }

  private completion(ending: Outcome): object {
    const { costs, checkpoint, steps, result } = this.additions;
    const { usd, ...usage } = costs.reported();
    // Only `cost` can tell 0 from no report.
    const cost = unlessEmpty(usd === 0 ? { usd, ...usage } : usage);
    const cost_usd_micros = Math.round((usd ?? 0) * 1_000_000);
    const { worker, attempt, epoch } = this.holder;
    if (ending.status === "failed") {
      // The other classes have an intent, which their exchange withdraws.
      const effect = this.claim.effect?.class === "idempotent" ? ending.effect : undefined;
      const outcome = { ...ending, error: undefined, notSent: undefined, effect, cost_usd_micros };
      return { worker, attempt, epoch, outcome, cost, error: this.errorOf(ending) };
    }
    const { status, output } = ending;
    const artifacts = [...this.artifacts];
    const outcome = {
      status,
      output,
      cost_usd_micros,
      checkpoint,
      artifacts,
      // biome-ignore lint/suspicious/noThenProperty: the API's field name, and not a function
      then: steps,
    };
    return { worker, attempt, epoch, outcome, cost, result };
  }

  /** The details of a failure also tell the API whether the handler may yet send its effects. */
  private errorOf({ error }: Failure): Failure["error"] {
    if (!this.hasEffects || this.rejection) return error;
    this.isLeftRunning ||= this.maySend;
    if (this.isLeftRunning) return { ...error, cause: STILL_RUNNING };
    return this.outcome?.status === "failed" ? this.outcome.error : error;
  }

  /** Returns the handler's outcome, or the failure that replaces it. */
  private outcomeOr(failure: ReportedFailure | undefined): Outcome {
    const own = this.outcome;
    if (!failure) return own ?? failed("retryable", "the handler has no outcome");
    const message = own?.status === "failed" ? own.message : "the handler did not start";
    const messages = {
      deadline: `the attempt timed out: ${message}`,
      silence:
        "the handler reported no progress within the step's `timeout.heartbeat`, or a function's `timeout`",
      cancelled: message,
      outcome_refused: `the outcome was rejected: ${this.rejection}`,
    };
    return failed(failure.class, messages[failure.cause]);
  }
}
