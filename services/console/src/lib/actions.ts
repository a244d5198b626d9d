// What a person can do to a task: each with its effect, its command and its call.

import { answerOf, client, type Schemas } from "./api";
import { option, parseJson, plain } from "./text";

export interface Field {
  name: string;
  label: string;
  required?: boolean;
  isJson?: boolean;
  /** What it is now; it is sent only if it is changed. */
  initial?: string;
}

export interface Action {
  title: string;
  says: string;
  fields: Field[];
  isDanger?: boolean;
  command: (values: Values) => string;
  run: (values: Values) => Promise<unknown>;
}

/** What was typed, without what is empty or as it was. */
export type Values = Record<string, string>;

const REASON: Field = { name: "reason", label: "Why, for the history" };
const TO: Field = { name: "to", label: "To whom, such as ben or group:board", required: true };

function command(verb: string, target: string, values: Values): string {
  const options = Object.entries(values).map(([name, value]) => option(name, value));
  return `standfast ${verb} ${target}${options.join("")}`;
}

export function pause(id: string): Action {
  return {
    title: "Pause",
    says: "Nothing new starts, and the task's clocks stand still. What runs may end.",
    fields: [REASON],
    command: (values) => command("pause", id, values),
    run: (body) =>
      answerOf(client.POST("/v1/tasks/{id}/pause", { params: { path: { id } }, body })),
  };
}

export function resume(id: string): Action {
  return {
    title: "Resume",
    says: "The task goes on where it was paused.",
    fields: [REASON],
    command: (values) => command("resume", id, values),
    run: (body) =>
      answerOf(client.POST("/v1/tasks/{id}/resume", { params: { path: { id } }, body })),
  };
}

export function handOver(id: string): Action {
  return {
    title: "Hand over",
    says: "The task gets another owner, who then decides about it.",
    fields: [TO, REASON],
    command: (values) => command("hand-over", id, values),
    run: ({ to = "", ...rest }) =>
      answerOf(
        client.POST("/v1/tasks/{id}/hand-over", {
          params: { path: { id } },
          body: { to, ...rest },
        }),
      ),
  };
}

export function amend(id: string): Action {
  return {
    title: "Change",
    says: "Changes only what you fill in. What the deadline does stays as the plan says; by default it pauses the task.",
    fields: [
      { name: "goal", label: "New goal" },
      { name: "deadline", label: "New deadline: from now, such as 48h, or 2027-03-01T12:00:00Z" },
      REASON,
    ],
    command: (values) => command("amend", id, values),
    run: async (body) => {
      if (!body.goal && !body.deadline) throw new Error("Fill in what is to change.");
      await answerOf(client.POST("/v1/tasks/{id}/amend", { params: { path: { id } }, body }));
    },
  };
}

export function amendInput(id: string, step: string): Action {
  return {
    title: "Change its input",
    says: "The step runs with this instead of what the plan says. It holds no templates, and must not change more outside.",
    fields: [
      { name: "input", label: "The whole new input, as JSON", required: true, isJson: true },
      REASON,
    ],
    command: (values) => command("amend", `${id}/${step}`, values),
    run: async ({ input = "", ...rest }) => {
      const body = { inputs: { [step]: parseJson(input) }, ...rest };
      await answerOf(client.POST("/v1/tasks/{id}/amend", { params: { path: { id } }, body }));
    },
  };
}

export function take(id: string, step: string): Action {
  return {
    title: "Do it by hand",
    says: "Takes the step from the workers. You then say what came of it, or give it back.",
    fields: [REASON],
    command: (values) => command("take", `${id}/${step}`, values),
    run: (body) =>
      answerOf(
        client.POST("/v1/tasks/{id}/steps/{step}/take", { params: { path: { id, step } }, body }),
      ),
  };
}

export function settle(id: string, step: string): Action {
  return {
    title: "Say what came of it",
    says: "The step succeeds with this output, and the steps that need it go on.",
    fields: [
      { name: "output", label: "Output of the step, as JSON", required: true, isJson: true },
      { name: "note", label: "Note, for the history" },
    ],
    command: (values) => command("settle", `${id}/${step}`, values),
    run: async ({ output = "", ...rest }) => {
      const body = { answer: "respond", input: parseJson(output), ...rest };
      const path = { id, step };
      const call = client.POST("/v1/tasks/{id}/steps/{step}/answers", { params: { path }, body });
      await answerOf(call);
    },
  };
}

export function escalate(id: string, step: string): Action {
  return {
    title: "Ask somebody else",
    says: "Somebody else is asked too. Whoever is asked already still is.",
    fields: [TO, REASON],
    command: (values) => command("escalate", `${id}/${step}`, values),
    run: ({ to = "", ...rest }) =>
      answerOf(
        client.POST("/v1/tasks/{id}/steps/{step}/escalate", {
          params: { path: { id, step } },
          body: { to, ...rest },
        }),
      ),
  };
}

export function stopAttempt(id: string, step: string, attempt: number): Action {
  return {
    title: "Restart this attempt",
    says: "Ends the running attempt at no charge, so that another one starts.",
    fields: [REASON],
    command: (values) =>
      command("attempt stop", `${id}/${step}`, { attempt: String(attempt), ...values }),
    run: (body) =>
      answerOf(
        client.POST("/v1/tasks/{id}/steps/{step}/attempts/{attempt}/stop", {
          params: { path: { id, step, attempt } },
          body,
        }),
      ),
  };
}

type Lease = Schemas["LeaseView"];

export function renew(lease: Lease): Action {
  return {
    title: "Renew",
    says: "Lets the task do more, or go on for longer. What you leave as it is stays.",
    ...changeOf(lease, "renew"),
  };
}

export function narrow(lease: Lease): Action {
  const words = lease.leased
    ? { title: "Narrow", says: "Lets the task do less from now on. What you leave as it is stays." }
    : { title: "Limit it", says: "Gives the task a lease. What you leave empty is not limited." };
  return { ...words, ...changeOf(lease, "narrow") };
}

export function revoke(id: string): Action {
  return {
    title: "Revoke",
    says: "The task does nothing more until somebody renews its lease. Attempts that run are told to end, and their results are not used.",
    fields: [{ ...REASON, required: true }],
    isDanger: true,
    command: (values) => command("lease revoke", id, values),
    run: (values) => changeLease(id, { action: "revoke", ...values }),
  };
}

/** The fields have the names of the options, some of which are repeated. */
function changeOf(lease: Lease, action: "renew" | "narrow"): Omit<Action, "title" | "says"> {
  const limits = (lease.limits ?? []).flatMap(({ meter, limit_micros: most }) =>
    most == null ? [] : [`${meter}=${plain(most)}`],
  );
  const changed = (text: string) => entries(text).filter((entry) => !limits.includes(entry));
  return {
    fields: [
      { name: "for", label: "How long from now on, such as 48h" },
      { name: "tool", label: "Tools, such as exec queue:gpu", initial: text(lease.tools) },
      {
        name: "effect",
        label: "Effects: idempotent, checkable, irreversible",
        initial: text(lease.effects),
      },
      { name: "limit", label: "Limits, such as usd=5 tokens=200000", initial: text(limits) },
      REASON,
    ],
    command: ({ tool = "", effect = "", limit = "", for: span, reason }) => {
      const repeated = [
        ...entries(tool).map((one) => option("tool", one)),
        ...entries(effect).map((one) => option("effect", one)),
        ...changed(limit).map((one) => option("limit", one)),
      ];
      const once = { ...(span && { for: span }), ...(reason && { reason }) };
      return command(`lease ${action}`, lease.task, once) + repeated.join("");
    },
    run: async ({ tool, effect, limit = "", for: span, reason }) => {
      const terms = {
        ...(span && { for: span }),
        ...(tool && { tools: entries(tool) }),
        ...(effect && { effects: entries(effect) }),
        ...(changed(limit).length > 0 && { limits: limitsOf(changed(limit), lease, action) }),
      };
      if (Object.keys(terms).length === 0) throw new Error("Fill in what is to change.");
      // The description of the api says only that these are an object.
      const body = { action, lease: terms as never, ...(reason && { reason }) };
      await changeLease(lease.task, body);
    },
  };
}

/**
 * Makes new limits, which end as the present ones do. A narrower one still asks first; whoever allows
 * more has just been asked.
 */
function limitsOf(changed: string[], lease: Lease, action: "renew" | "narrow") {
  return Object.fromEntries(
    changed.map((entry) => {
      const [meter = "", limit] = entry.split("=");
      if (!limit) throw new Error(`Write a limit as NAME=AMOUNT, such as usd=5, not ${entry}`);
      const now = lease.limits?.find((one) => one.meter === meter);
      const ask = now?.ask_micros;
      const asks = action === "narrow" && ask != null && ask < Number(limit) * 1_000_000;
      const terms = [
        ["limit", limit],
        ["then", now?.then],
        ["ask", asks ? plain(ask) : undefined],
      ];
      return [meter, Object.fromEntries(terms)];
    }),
  );
}

function changeLease(id: string, body: Schemas["ChangeLeaseRequest"]) {
  return answerOf(client.POST("/v1/tasks/{id}/lease", { params: { path: { id } }, body }));
}

function entries(text: string): string[] {
  return text.split(/[\s,]+/).filter((entry) => entry !== "");
}

function text(entries: string[] | null | undefined): string {
  return entries?.join(" ") ?? "";
}
