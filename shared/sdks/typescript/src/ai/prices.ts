// Finds the price of a model.

import { calcPrice, type PriceOptions } from "@pydantic/genai-prices";
import { checkOptions } from "../plan.js";
import type { Model } from "./provider-types.js";

/** Dollars per million tokens. Cached tokens cost `input` unless they have their own price. */
export interface Price {
  input: number;
  output: number;
  cacheRead?: number;
  cacheWrite?: number;
}

export interface Tokens {
  /** All input tokens, including the cached ones. */
  input: number;
  output: number;
  cacheRead?: number;
  cacheWrite?: number;
}

/** Returns dollars, or `undefined` if the price is unknown. */
export type Pricing = (tokens: Tokens) => number | undefined;

/** The providers that the catalog knows by another name. */
const PROVIDERS = new Map([["togetherai", "together"]]);

export function pricingOf(model: Model, price: Price | string | undefined): Pricing {
  if (price === undefined) {
    const [provider = ""] = model.provider.split(".");
    return listed(provider === "gateway" ? model.modelId : `${provider}/${model.modelId}`);
  }
  if (typeof price !== "string") return custom(price);
  const pricing = listed(price);
  if (pricing({ input: 1, output: 1 }) !== undefined) return pricing;
  throw new TypeError(
    `price: @pydantic/genai-prices does not list "${price}"; expected "PROVIDER/MODEL", ` +
      "or { input, output } in dollars per million tokens",
  );
}

/** Never matches by model name alone: the same model has another price at another provider. */
function listed(name: string): Pricing {
  const [provider = "", ...model] = name.split("/");
  if (provider === "" || model.length === 0) return () => undefined;
  return calculator(model.join("/"), { providerId: PROVIDERS.get(provider) ?? provider });
}

function custom(price: Price): Pricing {
  checkOptions(price, ["input", "output", "cacheRead", "cacheWrite"]);
  const { input, output, cacheRead = input, cacheWrite = input } = price;
  for (const [field, value] of Object.entries({ input, output, cacheRead, cacheWrite })) {
    if (Number.isFinite(value) && value >= 0) continue;
    throw new TypeError(`price.${field}: expected dollars per million tokens, such as 2.5`);
  }
  const prices = {
    input_mtok: input,
    output_mtok: output,
    cache_read_mtok: cacheRead,
    cache_write_mtok: cacheWrite,
  };
  const id = "custom";
  const models = [{ id, match: { equals: id }, prices }];
  return calculator(id, { provider: { id, name: id, api_pattern: "", models } });
}

function calculator(model: string, options: PriceOptions): Pricing {
  return ({ input, output, cacheRead = 0, cacheWrite = 0 }) => {
    const usage = {
      input_tokens: input,
      output_tokens: output,
      cache_read_tokens: cacheRead,
      cache_write_tokens: cacheWrite,
    };
    return calcPrice(usage, model, options)?.total_price;
  };
}
