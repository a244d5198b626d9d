// Finds the price and the maximum output of a model.

import { calcPrice, findProvider, type PriceOptions } from "@pydantic/genai-prices";
import { checkOptions } from "../options.js";
import { checkFees, type Fees, type HostedCalls } from "./fees.js";

/** Dollars per million tokens. Cached tokens cost `input` unless they have their own price. */
export interface Price {
  input: number;
  output: number;
  cacheRead?: number;
  cacheWrite?: number;
  /** Writes to a one-hour cache. The default is `cacheWrite`. */
  cacheWrite1h?: number;
  /** Dollars per thousand searches that the provider runs. The defaults are 10 and 2.5. */
  webSearch?: number;
  fileSearch?: number;
  /** The longest reply that the model can generate. */
  maxOutputTokens?: number;
}

/** The billable quantities of one call. */
export interface Usage {
  /** All input tokens, including the cached ones. */
  input: number;
  output: number;
  cacheRead?: number | undefined;
  /** All cache writes, including those for one hour. */
  cacheWrite?: number | undefined;
  cacheWrite1h?: number | undefined;
  /** The audio tokens among `input` and `output`. */
  inputAudio?: number | undefined;
  outputAudio?: number | undefined;
  webSearches?: number | undefined;
  fileSearches?: number | undefined;
  /** The service tier, such as `priority` or `flex`. */
  tier?: string | undefined;
  /** Anthropic's `fast` has its own price. */
  speed?: string | undefined;
  hosted?: HostedCalls[] | undefined;
}

export interface Pricing {
  /** `PROVIDER/MODEL`, for messages. */
  model: string;
  /** Returns `undefined` if the price is unknown. */
  usd(usage: Usage): number | undefined;
  fees?: Fees;
  maxOutputTokens: number | undefined;
  contextTokens: number | undefined;
}

/** The providers that the catalog knows by another name. */
const PROVIDERS = new Map([["togetherai", "together"]]);

/** The catalog has no output limits. The first match applies. */
const MAX_OUTPUT_TOKENS: [family: RegExp, tokens: number][] = [
  [/\bgpt-(3\.5|4-turbo|4o-2024-05-13)/, 4096],
  [/gpt-(4o|audio)|\bgpt-5.*-chat/, 16_384],
  [/\bgpt-4\.1/, 32_768],
  [/\bgpt-4(-|$)/, 8192],
  [/\bgpt-5-pro/, 272_000],
  [/\bgpt-5/, 128_000],
  [/\bo1-(mini|preview)/, 32_768],
  [/\bo[134](-|$)/, 100_000],
  [/\bclaude-3-(haiku|opus|sonnet)/, 4096],
  [/\bclaude-3[-.]5/, 8192],
  [/\bclaude-(opus|sonnet)-4[-.][6-9]/, 128_000],
  [/\bclaude-(3[-.]7|sonnet-4|haiku-4|opus-4[-.]5)/, 64_000],
  [/\bclaude-opus-4/, 32_000],
  [/\bgemini-(1\.5|2\.0)/, 8192],
  [/\bgemini-(2\.5|3)/, 65_536],
];

/** `provider` may name its API too, as in `openai.responses`. */
export function pricingOf(
  { provider, modelId }: { provider: string; modelId: string },
  price: Price | string | undefined,
  stated: Fees = {},
): Pricing {
  checkFees(stated);
  // Gemini bills these as tokens.
  const fees = {
    ...(/\bgemini-/.test(modelId) && { codeExecution: 0, imageGeneration: 0 }),
    ...stated,
  };
  const model = `${provider}/${modelId}`;
  if (price === undefined) {
    const [name = ""] = provider.split(".");
    return { ...listed(name === "gateway" ? modelId : `${name}/${modelId}`), model, fees };
  }
  if (typeof price !== "string") return { ...custom(modelId, price), model, fees };
  const pricing = listed(price);
  if (pricing.usd({ input: 1, output: 1 }) !== undefined) return { ...pricing, model, fees };
  throw new TypeError(
    `price: @pydantic/genai-prices does not list "${price}"; expected "PROVIDER/MODEL", ` +
      "or { input, output } in dollars per million tokens",
  );
}

/** A known model behind an unknown address, such as a proxy, has its maker's price. */
export function providerOf(url: URL, modelId: string): string | undefined {
  const found = findProvider({ providerApiUrl: url.href }) ?? findProvider({ modelId });
  // The catalog does not attribute all of OpenAI's names, such as those of its embedding models.
  return (found ?? calcPrice({}, modelId, { providerId: "openai" })?.provider)?.id;
}

/** Never matches by model name alone: the same model has another price at another provider. */
function listed(name: string): Pricing {
  const [provider = "", ...model] = name.split("/");
  if (provider === "" || model.length === 0) return calculator(name, undefined);
  const pricing = calculator(model.join("/"), { providerId: PROVIDERS.get(provider) ?? provider });
  const usd = (usage: Usage) => {
    const total = pricing.usd(usage);
    // The catalog returns the standard price for a fast mode that it does not list.
    const isUnlisted =
      usage.speed === "fast" && total === pricing.usd({ ...usage, speed: undefined });
    return isUnlisted ? undefined : total;
  };
  return { ...pricing, usd };
}

function custom(model: string, price: Price): Pricing {
  const { input, output, cacheRead = input, cacheWrite = input } = price;
  const { cacheWrite1h = cacheWrite, webSearch = 10, fileSearch = 2.5 } = price;
  const amounts = { input, output, cacheRead, cacheWrite, cacheWrite1h, webSearch, fileSearch };
  checkOptions(price, [...Object.keys(amounts), "maxOutputTokens"]);
  for (const [field, value] of Object.entries(amounts)) {
    if (Number.isFinite(value) && value >= 0) continue;
    const unit = field.endsWith("Search") ? "thousand searches" : "million tokens";
    throw new TypeError(`price.${field}: expected dollars per ${unit}, such as 2.5`);
  }
  const { maxOutputTokens: most = maxOutputOf(model) } = price;
  if (most !== undefined && !(Number.isInteger(most) && most > 0)) {
    throw new TypeError("price.maxOutputTokens: expected a positive integer");
  }
  const prices = {
    input_mtok: input,
    output_mtok: output,
    cache_read_mtok: cacheRead,
    cache_write_mtok: cacheWrite,
    cache_write_1h_mtok: cacheWrite1h,
    web_searches_kcount: webSearch,
    storage_searches_kcount: fileSearch,
  };
  const id = "custom";
  const provider = {
    id,
    name: id,
    api_pattern: "",
    models: [{ id, match: { equals: id }, prices }],
  };
  return { ...calculator(id, { provider }), maxOutputTokens: most };
}

function calculator(model: string, options: PriceOptions | undefined): Pricing {
  const calculate = (usage: Usage) => {
    const { tier, speed } = usage;
    const priceContext = { ...(tier && { service_tier: tier }), ...(speed && { speed }) };
    return options && calcPrice(unitsOf(usage), model, { ...options, priceContext });
  };
  return {
    model,
    usd: (usage) => calculate(usage)?.total_price,
    maxOutputTokens: maxOutputOf(model),
    contextTokens: calculate({ input: 0, output: 0 })?.model.context_window,
  };
}

function maxOutputOf(model: string): number | undefined {
  return MAX_OUTPUT_TOKENS.find(([family]) => family.test(model))?.[1];
}

/** The catalog throws if a part exceeds its total, which would lose a reply that was paid for. */
function unitsOf(usage: Usage): Record<string, number> {
  const { input, output, cacheRead = 0, cacheWrite = 0, cacheWrite1h = 0 } = usage;
  const uncached = Math.max(0, input - cacheRead - cacheWrite);
  return {
    input_tokens: uncached + cacheRead + cacheWrite,
    output_tokens: output,
    cache_read_tokens: cacheRead,
    cache_write_tokens: cacheWrite,
    cache_write_1h_tokens: Math.min(cacheWrite1h, cacheWrite),
    cache_audio_read_tokens: 0,
    input_audio_tokens: Math.min(usage.inputAudio ?? 0, uncached),
    output_audio_tokens: Math.min(usage.outputAudio ?? 0, output),
    web_searches: usage.webSearches ?? 0,
    storage_searches: usage.fileSearches ?? 0,
  };
}
