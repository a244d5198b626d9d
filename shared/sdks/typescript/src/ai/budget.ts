// Estimates the cost of a model call, and records its actual cost.

import { Permanent } from "../errors.js";
import type { Attempt } from "../worker/attempt.js";
import type { Cost } from "../worker/costs.js";
import type { Pricing, Tokens } from "./prices.js";
import type { Request, Usage } from "./provider-types.js";

/** Bounds a reply under a budget if the request does not. Current models accept this value. */
export const OUTPUT_TOKENS = 8192;

/** An estimate that reserves nothing. A step without an estimate reserves the whole budget. */
export const FREE: Cost = { usd: 0, tokens: 0, input_tokens: 0, output_tokens: 0 };

export class Budget {
  /** The most that the call can cost. */
  readonly estimate: Cost;
  private readonly most: Tokens;

  constructor(
    private readonly model: string,
    private readonly pricing: Pricing,
    private readonly request: Request,
    inputTokens: number,
  ) {
    const output = (request.maxOutputTokens ?? OUTPUT_TOKENS) + thinkingTokens(request);
    this.most = { input: inputTokens, output };
    this.estimate = this.upperCost(this.most);
  }

  /** Returns the request to send, which cannot cost more than the estimate if a budget applies. */
  admit(attempt: Attempt): Request {
    if (this.estimate.usd === undefined && attempt.limited.includes("usd")) {
      throw new Permanent(
        `the task has a dollar limit, but the price of ${this.model} is unknown; set the model's ` +
          "`price` to { input, output } in dollars per million tokens",
      );
    }
    if (!isLimited(attempt) || this.request.maxOutputTokens !== undefined) return this.request;
    return { ...this.request, maxOutputTokens: OUTPUT_TOKENS };
  }

  /** Records the reported usage. If there is none, `outputBytes` bounds the output tokens. */
  charge(attempt: Attempt, usage: Usage | undefined, outputBytes = Infinity): void {
    const tokens = tokensOf(usage);
    if (tokens) attempt.addCost(costOf(tokens, this.pricing(tokens)));
    else if (!isLimited(attempt)) attempt.log(`${this.model} reported no usage`);
    else {
      attempt.log(`${this.model} reported no usage, so an upper estimate was charged`);
      const { input, output } = this.most;
      attempt.addCost(this.upperCost({ input, output: Math.min(output, outputBytes) }));
    }
  }

  /** Writing to the provider's cache can cost more than plain input. */
  private upperCost(tokens: Tokens): Cost {
    const usd = this.pricing(tokens);
    const cached = this.pricing({ ...tokens, cacheWrite: tokens.input }) ?? 0;
    return costOf(tokens, usd && Math.ceil(Math.max(usd, cached) * 1e6) / 1e6);
  }
}

function isLimited(attempt: Attempt): boolean {
  return attempt.limited.some((meter) => Object.hasOwn(FREE, meter));
}

function tokensOf(usage: Usage | undefined): Tokens | undefined {
  const { total, cacheRead = 0, cacheWrite = 0 } = usage?.inputTokens ?? {};
  const output = usage?.outputTokens.total;
  // Every request has input, so a zero stands for a missing count.
  if (!(total || cacheRead) || output === undefined) return undefined;
  return { input: Math.max(total ?? 0, cacheRead + cacheWrite), output, cacheRead, cacheWrite };
}

function costOf({ input, output }: Tokens, usd: number | undefined): Cost {
  const tokens = { tokens: input + output, input_tokens: input, output_tokens: output };
  return usd === undefined ? tokens : { usd, ...tokens };
}

/** The Anthropic and Bedrock providers add their thinking budget to `maxOutputTokens`. */
function thinkingTokens({ providerOptions: { anthropic, bedrock } = {} }: Request): number {
  const thinking = (anthropic?.thinking ?? bedrock?.reasoningConfig) as { budgetTokens?: number };
  return thinking?.budgetTokens ?? 0;
}
