// The tenant and end user for whom code acts.

import { AsyncLocalStorage } from "node:async_hooks";
import { inspect, types } from "node:util";
import type { Key } from "./client/messages.js";
import { shared } from "./copies.js";
import { Permanent } from "./errors.js";
import { activeTask, misuse } from "./functions/context.js";
import { checkOptions } from "./options.js";

/** An end user. Omit `user` for none: `undefined` and `""` are errors. */
export interface UserOptions {
  user?: Key;
  /** The user's groups, for approver rules. */
  groups?: readonly Key[] | undefined;
}

export interface ActingOptions extends UserOptions {
  /** Omit it for none: `undefined` and `""` are errors. */
  tenant?: Key;
}

/** Validated `ActingOptions`. */
export interface Delegation {
  readonly tenant?: string;
  readonly user?: string;
  readonly groups?: readonly string[];
}

/** The tenant of a task, and the end user who started it. */
export interface TaskOrigin {
  readonly tenant?: string | null | undefined;
  readonly user?: string | null | undefined;
}

const contexts = shared(
  "tenancy",
  () => new AsyncLocalStorage<{ delegation: Delegation; origin: TaskOrigin }>(),
);

/**
 * Makes all clients in `body` act in a tenant, for an end user, or both. Handles, turns and streams
 * keep those with which they were created.
 *
 * Like any `AsyncLocalStorage`, it does not follow a callback through a shared queue or event
 * emitter, so call it inside such a callback.
 *
 * A client in a step acts in the task's tenant, but not for its user. Child tasks stay in that
 * tenant too. To start a task in another one, call this inside a step.
 *
 * @example await actingFor({ tenant: org.id, user: user.id }, () => complaint.start({ order }));
 */
export function actingFor<T>(options: ActingOptions, body: () => T): T {
  checkOptions(options, ["tenant", "user", "groups"]);
  const given = delegationOf(options);
  if (typeof body !== "function" || !(given.tenant || given.user)) {
    throw new TypeError("expected actingFor({ tenant, user }, () => …) with a tenant or user");
  }
  if (types.isGeneratorFunction(body)) {
    throw new TypeError("a generator would run after actingFor() has returned; iterate it inside");
  }
  refuseChangeInTask(given);
  const { delegation = {}, origin = {} } = contexts.getStore() ?? {};
  return contexts.run({ delegation: nest(delegation, given), origin }, body);
}

/** Returns the tenant of the running task or step, or that of an enclosing `actingFor`. */
export function currentTenant(): string | undefined {
  return contexts.getStore()?.delegation.tenant;
}

/** Returns the end user who started the running task, or that of an enclosing `actingFor`. */
export function currentUser(): string | undefined {
  const { delegation = {}, origin = {} } = contexts.getStore() ?? {};
  const isSameTenant = delegation.tenant === (origin.tenant ?? undefined);
  return delegation.user ?? ((isSameTenant && origin.user) || undefined);
}

/**
 * Runs the code of a task or step in its tenant, whatever context has started the worker. Its
 * clients do not act for the end user, in whose name they could otherwise approve requests.
 */
export function runInTenant<T>({ tenant, user }: TaskOrigin, run: () => T): T {
  // Each context slows down every promise, so a process without tenants has none.
  if (!tenant && !user && !contexts.getStore()) return run();
  return contexts.run({ delegation: tenant ? { tenant } : {}, origin: { tenant, user } }, run);
}

/** The calls of a function would ignore another tenant or user. */
export function refuseChangeInTask(given = contexts.getStore()?.delegation ?? {}): void {
  const origin = activeTask()?.execution.origin;
  for (const field of ["tenant", "user"] as const) {
    if (!origin || !given[field] || given[field] === origin[field]) continue;
    throw misuse(
      `actingFor() cannot change the ${field} in a task's own code, because its steps and child ` +
        "tasks keep that of the task; use actingFor() inside a step, and start the task there",
    );
  }
}

export function delegationOf(options: ActingOptions): Delegation {
  const { tenant, user, groups } = options;
  if (groups !== undefined && !Array.isArray(groups)) {
    throw new TypeError('groups: expected an array, such as ["managers"]');
  }
  return {
    ...("tenant" in options && { tenant: idOf("tenant", tenant) }),
    ...("user" in options && { user: idOf("user", user).replace(/^user:(?=.)/, "") }),
    ...(groups && { groups: groups.map((group) => idOf("groups", group)) }),
  };
}

/** Returns whom a client with these options acts for here. */
export function activeDelegation(own: Delegation): Delegation {
  const active = contexts.getStore()?.delegation ?? {};
  if (own.tenant && active.tenant && own.tenant !== active.tenant) {
    throw new Permanent(
      `this client belongs to the tenant ${own.tenant}, but is used in the tenant ` +
        `${active.tenant}; if that is intended, name its tenant in actingFor() around the call`,
    );
  }
  return nest(active, own);
}

/** A user does not carry over to another tenant, nor do groups to another user. */
export function nest(outer: Delegation, inner: Delegation): Delegation {
  if (outer.tenant && inner.tenant && outer.tenant !== inner.tenant) return inner;
  const isOtherUser = inner.user && inner.user !== outer.user;
  return { ...outer, ...(isOtherUser && { groups: [] }), ...inner };
}

/** Returns the headers for HTTP and AMQP. */
export function headersOf({ tenant, user, groups = [] }: Delegation): Record<string, string> {
  return {
    ...(tenant && { "standfast-tenant": tenant }),
    ...(user && { "standfast-user": user }),
    ...(groups.length > 0 && { "standfast-user-groups": groups.join() }),
  };
}

/**
 * The server has stricter rules, but a header would already have lost spaces or split at commas.
 */
export function idOf(name: string, id: unknown): string {
  const isKey = typeof id === "string" || typeof id === "bigint" || Number.isSafeInteger(id);
  if (isKey && /^[!-+\--~]+$/.test(String(id))) return String(id);
  throw new TypeError(
    `${name}: expected an integer, or a non-empty ASCII string without spaces or commas, found ` +
      inspect(id, { depth: 0 }),
  );
}
