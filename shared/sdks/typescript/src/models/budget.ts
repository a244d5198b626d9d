// Keeps a model call within its task's budget, and records its cost.

import { AsyncLocalStorage } from "node:async_hooks";
import { shared } from "../copies.js";
import { LimitReached } from "../errors.js";
import { misuse } from "../functions/context.js";
import type { Attempt } from "../worker/attempt.js";
import type { Cost } from "../worker/costs.js";
import { ModelError } from "./failures.js";
import { feesFor, type HostedCalls } from "./fees.js";
import type { Pricing, Usage } from "./prices.js";
import { covers, type Demand, Reservations } from "./reservations.js";

/** The estimated output of a request without a limit. Current models accept it as a limit. */
export const OUTPUT_TOKENS = 8192;
/** The assumed maximum output of an unknown model. */
const OUTPUT_TOKENS_MAX = 128_000;
/** The allowance for an image or document, whose size says little about its tokens. */
export const FILE_TOKENS = 20_000;
/** Covers the chat template, and the instructions that providers add for tools. */
export const TEMPLATE_TOKENS = 600;
/** How many calls of a hosted tool an estimate allows for, unless the request limits them. */
export const HOSTED_CALLS = 5;

/** An estimate that reserves nothing. A step without an estimate reserves the whole budget. */
export const FREE: Cost = { usd: 0, tokens: 0, input_tokens: 0, output_tokens: 0 };

/** The properties of a request that bound its cost. */
export interface RequestSize {
  /** An upper estimate. */
  inputTokens: number;
  /** The request's own limit. */
  outputLimit?: number | undefined;
  /** Tokens that are allowed on top of the limit, such as a thinking budget. */
  extraOutput?: number | undefined;
  /** The number of alternative replies. */
  choices?: number | undefined;
  tier?: string | undefined;
  speed?: string | undefined;
  hasHourCache?: boolean | undefined;
  /** Whether the reply is spoken. */
  hasAudio?: boolean | undefined;
  /** The expected calls of hosted tools. */
  webSearches?: number | undefined;
  fileSearches?: number | undefined;
  hosted?: HostedCalls[] | undefined;
}

export interface SpendOptions {
  /** Whether the call is the whole step, which has reserved `estimate` before it started. */
  isOwnStep: boolean;
  /** Ends a wait for budget. */
  signal?: AbortSignal | undefined;
}

const spending = shared("spending", () => new AsyncLocalStorage<Attempt>());

/** Whether the caller is part of a model call whose cost is already being recorded. */
export function isMetered(attempt: Attempt): boolean {
  return spending.getStore() === attempt;
}

/** Whether a lease limits a meter that model calls use. */
export function isLimited(attempt: Attempt): boolean {
  return attempt.limited.some((meter) => Object.hasOwn(FREE, meter));
}

export class Budget {
  /** Needed to start the call, and charged if it is lost. */
  readonly estimate: Cost;
  readonly estimatedOutput: number;
  readonly maxOutput: number;

  constructor(
    readonly pricing: Pricing,
    readonly size: RequestSize,
  ) {
    this.maxOutput = size.outputLimit ?? pricing.maxOutputTokens ?? OUTPUT_TOKENS_MAX;
    this.estimatedOutput = size.outputLimit ?? Math.min(OUTPUT_TOKENS, this.maxOutput);
    this.estimate = this.upperCost(this.estimatedOutput);
  }

  /** Reserves budget and calls `send`. If that charges nothing, the call was free. */
  async spend<T>(
    attempt: Attempt,
    options: SpendOptions,
    send: (call: MeteredCall) => Promise<T>,
  ): Promise<T> {
    const call = new MeteredCall(this, attempt);
    try {
      if (isLimited(attempt)) await call.admit(options);
      return await spending.run(attempt, send, call);
    } finally {
      call.close();
    }
  }

  /** Includes the fees of hosted tools. Returns `undefined` if the model has no price. */
  usd(usage: Usage): number | undefined {
    const usd = this.pricing.usd(usage);
    return usd === undefined ? usd : usd + feesFor(usage.hosted ?? [], this.pricing.fees ?? {}).usd;
  }

  /** Returns the most that the call can cost with an output limit. */
  upperCost(limit: number, outputBytes = Infinity): Cost {
    const { inputTokens: input, extraOutput = 0, choices = 1, tier, hasHourCache } = this.size;
    const { hasAudio, webSearches, fileSearches, hosted, speed } = this.size;
    const output = Math.min((limit + extraOutput) * choices, outputBytes);
    const outputAudio = hasAudio ? output : 0;
    const usage = { input, output, outputAudio, webSearches, fileSearches, hosted, tier, speed };
    const usd = this.usd(usage);
    // Writing to the provider's cache can cost more than plain input.
    const writes = { cacheWrite: input, cacheWrite1h: hasHourCache ? input : 0 };
    const cached = this.usd({ ...usage, ...writes }) ?? 0;
    return costOf(usage, usd && Math.ceil(Math.max(usd, cached) * 1e6) / 1e6);
  }

  /** Returns the largest output limit that `free` covers and the model accepts. */
  limitWithin(free: Cost): number {
    const { maxOutputTokens = OUTPUT_TOKENS, contextTokens = Infinity } = this.pricing;
    const { inputTokens, extraOutput = 0 } = this.size;
    let low = this.estimatedOutput;
    let high = Math.min(maxOutputTokens, contextTokens - inputTokens) - extraOutput;
    while (low < high) {
      const middle = Math.ceil((low + high) / 2);
      if (covers(free, this.upperCost(middle))) low = middle;
      else high = middle - 1;
    }
    return low;
  }
}

/** One request to a model. */
export class MeteredCall implements Demand {
  /** The limit to add to the request, if the budget cannot cover the model's longest reply. */
  outputLimit: number | undefined;
  readonly estimate: Cost;
  readonly bound: Cost;
  private isCharged = false;
  private withdrawEstimate: (() => void) | undefined;

  constructor(
    private readonly budget: Budget,
    private readonly attempt: Attempt,
  ) {
    this.estimate = budget.estimate;
    this.bound = budget.upperCost(budget.maxOutput);
  }

  /** Records the reported usage. If there is none, `outputBytes` bounds the output tokens. */
  charge(usage: Usage | undefined, outputBytes = Infinity): void {
    const { attempt, budget } = this;
    const { model } = budget.pricing;
    // Every request has input, so a zero stands for a missing count.
    if (usage && (usage.input || usage.cacheRead)) this.record(usage);
    else if (!isLimited(attempt)) attempt.log(`${model} reported no usage`);
    else {
      attempt.log(`${model} reported no usage, so an upper estimate was charged`);
      const most = this.outputLimit ?? budget.maxOutput;
      attempt.addCost(outputBytes < Infinity ? budget.upperCost(most, outputBytes) : this.estimate);
    }
    this.isCharged = true;
    this.close();
    // A stored prompt or a gateway can add tools that the request does not declare.
    this.requireFees(usage?.hosted);
  }

  /** Call it after `charge` if the reply ended at its output limit. Throws if that limit was ours. */
  async refuseIfCut(): Promise<void> {
    if (this.outputLimit === undefined) return;
    try {
      await this.attempt.reserve(this.bound);
    } catch (error) {
      if (!(error instanceof LimitReached)) throw error;
    }
    throw new ModelError(
      `the budget cut the reply of ${this.budget.pricing.model} at ${this.outputLimit} tokens; ` +
        "grant more budget, or set an output limit on the request to accept shorter replies",
    );
  }

  async admit({ isOwnStep, signal }: SpendOptions): Promise<void> {
    const { attempt, estimate, bound } = this;
    if (estimate.usd === undefined && attempt.limited.includes("usd")) {
      const { pricing, size } = this.budget;
      const model = pricing.model + (size.speed === "fast" ? " in fast mode" : "");
      throw misuse(
        `the task has a dollar limit, but the price of ${model} is unknown; ` +
          "set the model's `price` to { input, output } in dollars per million tokens",
      );
    }
    this.requireFees(this.budget.size.hosted);
    if (!isOwnStep) {
      const signals = signal ? [signal, attempt.signal] : [attempt.signal];
      await Reservations.of(attempt).acquire(this, AbortSignal.any(signals));
    } else if (!covers(estimate, bound)) {
      this.fit((await attempt.headroom(bound)).reserved);
    }
    this.withdrawEstimate = attempt.assumeCost(estimate);
  }

  fit(free: Cost): Cost {
    if (covers(free, this.bound)) return this.bound;
    this.outputLimit = this.budget.limitWithin(free);
    return this.budget.upperCost(this.outputLimit);
  }

  close(): void {
    this.withdrawEstimate?.();
    if (!this.isCharged) this.attempt.addCost(FREE); // a refused request must not cost its estimate
    Reservations.of(this.attempt).release(this);
  }

  private requireFees(hosted: HostedCalls[] = []): void {
    const { missing } = feesFor(hosted, this.budget.pricing.fees ?? {});
    if (!missing || !this.attempt.limited.includes("usd")) return;
    throw misuse(
      "the task has a dollar limit, but the fee of a hosted tool is unknown; " +
        `set the model's \`fees\` to { ${missing} } in dollars per call`,
    );
  }

  private record(reported: Usage): void {
    const { attempt } = this;
    const { size } = this.budget;
    const { cacheRead = 0, cacheWrite = 0, tier = size.tier, speed = size.speed } = reported;
    const usage = {
      ...reported,
      tier,
      speed,
      input: Math.max(reported.input, cacheRead + cacheWrite),
    };
    attempt.addCost(costOf(usage, this.budget.usd(usage)));
  }
}

function costOf({ input, output }: Usage, usd: number | undefined): Cost {
  const tokens = { tokens: input + output, input_tokens: input, output_tokens: output };
  return usd === undefined ? tokens : { usd, ...tokens };
}
