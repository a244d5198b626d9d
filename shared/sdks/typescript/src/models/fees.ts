// The hosted tools whose fees the catalog does not list, so that the application must state them.

import { checkOptions } from "../options.js";

/** Each matches the providers' names for the tool and for its calls. */
const PAID_TOOLS = {
  codeExecution: /code_(interpreter|execution)|shell_call_output/,
  imageGeneration: /image_generation/,
  advisor: /advisor/,
  xSearch: /(^|\.)x_\w*search/,
};

export type PaidTool = keyof typeof PAID_TOOLS;
/** Dollars for each call of a tool that the provider runs. */
export type Fees = Partial<Record<PaidTool, number>>;
/** A provider's name for a tool, and a number of its calls. */
export type HostedCalls = [name: string, calls: number];

export function checkFees(fees: Fees): void {
  checkOptions(fees, Object.keys(PAID_TOOLS));
  for (const [tool, usd] of Object.entries(fees)) {
    if (Number.isFinite(usd) && usd >= 0) continue;
    throw new TypeError(`fees.${tool}: expected dollars per call, such as 0.03`);
  }
}

/** Returns the dollars for some calls, and the first paid tool among them that has no fee. */
export function feesFor(hosted: HostedCalls[], fees: Fees): { usd: number; missing?: PaidTool } {
  const total: ReturnType<typeof feesFor> = { usd: 0 };
  for (const [name, calls] of hosted) {
    const tool = (Object.keys(PAID_TOOLS) as PaidTool[]).find((it) => PAID_TOOLS[it].test(name));
    if (!tool) continue;
    if (fees[tool] === undefined) total.missing ??= tool;
    total.usd += calls * (fees[tool] ?? 0);
  }
  return total;
}

/** OpenAI's shell runs at the provider only if its environment is a container. */
export function hostedName(name: string, settings: { environment?: unknown }): string {
  return /^container/.test(Object(settings.environment).type) ? "code_execution" : name;
}
