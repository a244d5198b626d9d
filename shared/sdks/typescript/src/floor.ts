// Combines the options of a call with those of its definition, which it can only make stricter.
//
// The server enforces this for every caller. Throwing here tells the developer at once.

import { Permanent } from "./errors.js";
import type { LeaseTerms, PlanOptions, StepFieldOptions } from "./plan.js";
import { durationMs } from "./values/duration.js";
import { mergeSensitive } from "./values/sensitive.js";

type Options = StepFieldOptions & PlanOptions;
type Approval = Exclude<Options["approval"], boolean | undefined>;

/** From the weakest to the strongest. */
const EFFECTS = ["none", "idempotent", "checkable", "irreversible"];

/** Returns the options of a call of `name`. Throws if `given` would weaken its definition. */
export function callOptions<A extends object, B extends object>(
  name: string,
  defined: A,
  given: B,
): A & B {
  const merged = mergeOptions(defined, given);
  const term = weakened(defined, merged);
  if (!term) return merged;
  const rewrite = term.startsWith("approval")
    ? 'To ask only for some calls, define it with `approval: { if: "args.cents > 500" }`. For ' +
      "other terms, define a second one under another name"
    : "Put the most that any call may have in the definition, and narrow it in the other calls";
  throw new Permanent(
    `\`${term}\` would weaken the definition of ${name}, but a call can only add terms. ${rewrite}`,
  );
}

/** Overrides options. `undefined` overrides nothing, and terms that are not named are kept. */
export function mergeOptions<A extends object, B extends object>(defined: A, given: B): A & B {
  const [old, next]: [Options, Options] = [defined, given];
  const merged = { ...override(defined, given), ...mergeSensitive(defined, given) };
  const terms: Options = merged;
  if (old.approval && next.approval) terms.approval = mergeApproval(old.approval, next.approval);
  if (old.lease && isTerms(next.lease)) terms.lease = mergeLease(old.lease, next.lease);
  if (old.rate && isTerms(next.rate)) terms.rate = override(old.rate, next.rate);
  if (isTerms(old.concurrency) && next.concurrency != null) {
    terms.concurrency = override(old.concurrency, concurrencyOf(next.concurrency));
  }
  return merged;
}

/** Returns the class of a step's effect. With `approval` or `once`, the default is irreversible. */
export function effectOf(step: { effect?: unknown; approval?: unknown; once?: unknown }): string {
  const declared = isTerms(step.effect) ? Reflect.get(step.effect, "class") : step.effect;
  return declared ?? (step.approval || step.once ? "irreversible" : "none");
}

function mergeApproval(old: true | Approval, next: true | Approval): Approval {
  const { if: condition, ...terms } = old === true ? {} : old;
  if (next === true) return terms;
  const either = condition && next.if && condition !== next.if && `(${condition}) || (${next.if})`;
  return override(
    { ...terms, ...(condition && { if: condition }) },
    { ...next, ...(either && { if: either }) },
  );
}

function mergeLease(old: LeaseTerms, next: LeaseTerms): LeaseTerms {
  const terms = override(old, next);
  if (old.approve && next.approve) terms.approve = [...new Set([old.approve, next.approve].flat())];
  if (!old.limits) return terms;
  const limits = override(old.limits, next.limits ?? {});
  for (const [meter, before] of Object.entries(old.limits)) {
    const limit = limits[meter] ?? before;
    if (limit !== before) limits[meter] = override(limitOf(before), limitOf(limit));
  }
  return { ...terms, limits };
}

/** Returns the first term of `next` that is weaker than that of `old`. */
function weakened(old: Options, next: Options): string | undefined {
  if (old.approval && !next.approval) return "approval";
  const approval = old.approval && weakenedApproval(Object(old.approval), Object(next.approval));
  if (approval) return `approval.${approval}`;
  if (EFFECTS.slice(0, EFFECTS.indexOf(effectOf(old))).includes(effectOf(next))) return "effect";
  if (old.once && onceOf(old.once) !== onceOf(next.once ?? "")) return "once";
  if (!isWithin(next.approvers, old.approvers, isSamePrincipal)) return "approvers";
  if (old.concurrency != null) {
    const [one, other] = [concurrencyOf(old.concurrency), concurrencyOf(next.concurrency ?? 0)];
    if (other.max > one.max || !isSameLimit(one, other)) return "concurrency";
  }
  if (old.rate && old.rate !== next.rate && isFaster(Object(next.rate), old.rate)) return "rate";
  const lease = old.lease && weakenedLease(old.lease, Object(next.lease));
  return lease ? `lease.${lease}` : undefined;
}

function weakenedApproval(old: Approval, next: Approval): string | undefined {
  const { by, quorum = 1, expires, owner, unattended, if: condition } = next;
  if (condition && !old.if) return "if";
  if (!isWithin(by, old.by, isSamePrincipal)) return "by";
  if (quorum < (old.quorum ?? 1)) return "quorum";
  if (expires !== old.expires && durationMs(expires) > durationMs(old.expires)) return "expires";
  if (old.owner === false && owner !== false) return "owner";
  return unattended && !old.unattended ? "unattended" : undefined;
}

function weakenedLease(old: LeaseTerms, next: LeaseTerms): string | undefined {
  const matches = (name: string, pattern: string) =>
    pattern.endsWith("*") ? name.startsWith(pattern.slice(0, -1)) : name === pattern;
  const list = (["tools", "effects"] as const).find((it) => !isWithin(next[it], old[it], matches));
  const raised = Object.entries(old.limits ?? {}).find(([meter, before]) => {
    const [one, other] = [limitOf(before), limitOf(next.limits?.[meter] ?? {})];
    return (["limit", "ask"] as const).some(
      (it) => (other[it] ?? Infinity) > (one[it] ?? Infinity),
    );
  });
  return list ?? (raised && `limits.${raised[0]}`);
}

function isFaster(next: NonNullable<Options["rate"]>, old: typeof next): boolean {
  const periodMs = ({ per }: typeof next) => durationMs(per.replace(/^(?=[a-z])/, "1 "));
  if (!isSameLimit(old, next) || next.weight !== old.weight) return true;
  if (periodMs(next) !== periodMs(old) || next.limit > old.limit) return true;
  return (next.burst ?? next.limit) > (old.burst ?? old.limit);
}

/** Under another key, a call would not count towards the definition's limit. */
function isSameLimit(old: { key?: string; shared?: boolean }, next: typeof old): boolean {
  return old.key === next.key && Boolean(old.shared) === Boolean(next.shared);
}

function isWithin(
  given: string | string[] | undefined,
  allowed: typeof given,
  matches: (one: string, other: string) => boolean,
): boolean {
  if (allowed === undefined) return true;
  return [given ?? []].flat().every((one) => [allowed].flat().some((it) => matches(one, it)));
}

function isSamePrincipal(one: string, other: string): boolean {
  return one.replace(/^user:/, "") === other.replace(/^user:/, "");
}

function onceOf(option: NonNullable<Options["once"]>): string {
  return JSON.stringify(isTerms(option) ? [option.key, option.for] : [option, undefined]);
}

function concurrencyOf(
  option: NonNullable<Options["concurrency"]>,
): Exclude<typeof option, number> {
  return isTerms(option) ? option : { max: option };
}

function limitOf(
  option: NonNullable<LeaseTerms["limits"]>[string],
): Exclude<typeof option, number> {
  return isTerms(option) ? option : { limit: option };
}

function isTerms<T>(value: T): value is T & object {
  return typeof value === "object" && value !== null;
}

function override<A extends object, B extends object>(defined: A, given: B): A & B {
  const named = Object.entries(given).filter(([, value]) => value !== undefined && value !== null);
  return { ...defined, ...(Object.fromEntries(named) as B) };
}
