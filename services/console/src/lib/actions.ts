// Operator actions, each with its form fields, CLI equivalent and API request.

import { client, type Schemas, unwrap } from "./api";
import { option, parseJson, plain } from "./text";

export interface Field {
  name: string;
  label: string;
  required?: boolean;
  isJson?: boolean;
  /** The current value. The field is sent only if it is changed. */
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

/** Form values, excluding empty and unchanged fields. */
export type Values = Record<string, string>;

const REASON: Field = { name: "reason", label: "Reason" };
const TO: Field = {
  name: "to",
  label: "User or group (such as ben or group:board)",
  required: true,
};

function command(verb: string, target: string, values: Values): string {
  const options = Object.entries(values).map(([name, value]) => option(name, value));
  return `standfast ${verb} ${target}${options.join("")}`;
}

export function pause(id: string): Action {
  return {
    title: "Pause",
    says: "No new attempts start, and the task's timers are suspended. Running attempts can finish.",
    fields: [REASON],
    command: (values) => command("pause", id, values),
    run: (body) => unwrap(client.POST("/v1/tasks/{id}/pause", { params: { path: { id } }, body })),
  };
}

export function resume(id: string): Action {
  return {
    title: "Resume",
    says: "The task continues from where it was paused.",
    fields: [REASON],
    command: (values) => command("resume", id, values),
    run: (body) => unwrap(client.POST("/v1/tasks/{id}/resume", { params: { path: { id } }, body })),
  };
}

export function handOver(id: string): Action {
  return {
    title: "Change owner",
    says: "Transfers the task to another user or group.",
    fields: [TO, REASON],
    command: (values) => command("hand-over", id, values),
    run: ({ to = "", ...rest }) =>
      unwrap(
        client.POST("/v1/tasks/{id}/hand-over", {
          params: { path: { id } },
          body: { to, ...rest },
        }),
      ),
  };
}

export function amend(id: string): Action {
  return {
    title: "Edit",
    says: "Empty fields are left unchanged. At the deadline, the task pauses unless its plan sets another action.",
    fields: [
      { name: "goal", label: "New goal" },
      { name: "deadline", label: "New deadline (such as 48h or 2027-03-01T12:00:00Z)" },
      REASON,
    ],
    command: (values) => command("amend", id, values),
    run: async (body) => {
      if (!body.goal && !body.deadline) throw new Error("Change at least one field.");
      await unwrap(client.POST("/v1/tasks/{id}/amend", { params: { path: { id } }, body }));
    },
  };
}

export function amendInput(id: string, step: string): Action {
  return {
    title: "Edit input",
    says: "Replaces the step's entire input. The new input cannot contain templates or broaden the step's side effects.",
    fields: [{ name: "input", label: "New input (JSON)", required: true, isJson: true }, REASON],
    command: (values) => command("amend", `${id}/${step}`, values),
    run: async ({ input = "", ...rest }) => {
      const body = { inputs: { [step]: parseJson(input) }, ...rest };
      await unwrap(client.POST("/v1/tasks/{id}/amend", { params: { path: { id } }, body }));
    },
  };
}

export function take(id: string, step: string): Action {
  return {
    title: "Take over",
    says: "Lets you perform the step manually. Afterwards, enter its output or return it to the workers.",
    fields: [REASON],
    command: (values) => command("take", `${id}/${step}`, values),
    run: (body) =>
      unwrap(
        client.POST("/v1/tasks/{id}/steps/{step}/take", { params: { path: { id, step } }, body }),
      ),
  };
}

export function settle(id: string, step: string, digest: string | null): Action {
  return {
    title: "Complete manually",
    says: "The step succeeds with this output, and its dependents continue.",
    fields: [
      { name: "output", label: "Step output (JSON)", required: true, isJson: true },
      { name: "note", label: "Note" },
    ],
    command: (values) => command("settle", `${id}/${step}`, values),
    run: async ({ output = "", ...rest }) => {
      await sendAnswer(id, step, { answer: "respond", input: parseJson(output), digest, ...rest });
    },
  };
}

export function escalate(id: string, step: string): Action {
  return {
    title: "Add approver",
    says: "Adds an approver to this step. The existing approvers can still answer.",
    fields: [TO, REASON],
    command: (values) => command("escalate", `${id}/${step}`, values),
    run: ({ to = "", ...rest }) =>
      unwrap(
        client.POST("/v1/tasks/{id}/steps/{step}/escalate", {
          params: { path: { id, step } },
          body: { to, ...rest },
        }),
      ),
  };
}

export function stopAttempt(id: string, step: string, attempt: number): Action {
  return {
    title: "Restart attempt",
    says: "Cancels the running attempt and starts a new one, without using up a retry.",
    fields: [REASON],
    command: (values) =>
      command("attempt stop", `${id}/${step}`, { attempt: String(attempt), ...values }),
    run: (body) =>
      unwrap(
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
    says: "Extends the lease's duration, budget or permissions. Only the fields you edit are changed.",
    ...changeOf(lease, "renew"),
  };
}

export function narrow(lease: Lease): Action {
  const words = lease.leased
    ? {
        title: "Restrict",
        says: "Reduces the lease's duration, budget or permissions. Only the fields you edit are changed.",
      }
    : { title: "Set limits", says: "Adds a lease to the task. Empty fields stay unrestricted." };
  return { ...words, ...changeOf(lease, "narrow") };
}

export function revoke(id: string): Action {
  return {
    title: "Revoke",
    says: "Holds the task until its lease is renewed. Running attempts are cancelled and their results are discarded.",
    fields: [{ ...REASON, required: true }],
    isDanger: true,
    command: (values) => command("lease revoke", id, values),
    run: (values) => changeLease(id, { action: "revoke", ...values }),
  };
}

export function revokeStanding(id: string, name: string): Action {
  const params = { path: { id, name } };
  return {
    title: "Require approval",
    says: `Revokes the standing approval, so that later calls of ${name} ask again.`,
    fields: [],
    command: () => `standfast standing revoke ${id} ${name}`,
    run: () => unwrap(client.DELETE("/v1/tasks/{id}/standing-approvals/{name}", { params })),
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
      { name: "for", label: "Duration from now (such as 48h)" },
      { name: "tool", label: "Allowed tools (such as exec queue:gpu)", initial: text(lease.tools) },
      {
        name: "effect",
        label: "Allowed side effects (idempotent, checkable, irreversible)",
        initial: text(lease.effects),
      },
      { name: "limit", label: "Limits (such as usd=5 tokens=200000)", initial: text(limits) },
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
      if (Object.keys(terms).length === 0) throw new Error("Change at least one field.");
      // The OpenAPI schema declares the terms only as an object.
      const body = { action, lease: terms as never, ...(reason && { reason }) };
      await changeLease(lease.task, body);
    },
  };
}

/** Builds the changed limits, keeping `then`. Only narrowing keeps the approval threshold. */
function limitsOf(changed: string[], lease: Lease, action: "renew" | "narrow") {
  return Object.fromEntries(
    changed.map((entry) => {
      const [meter = "", limit] = entry.split("=");
      if (!limit) throw new Error(`Invalid limit "${entry}": expected NAME=AMOUNT, such as usd=5.`);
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
  return unwrap(client.POST("/v1/tasks/{id}/lease", { params: { path: { id } }, body }));
}

function entries(text: string): string[] {
  return text.split(/[\s,]+/).filter((entry) => entry !== "");
}

function text(entries: string[] | null | undefined): string {
  return entries?.join(" ") ?? "";
}

export function pauseQueue(name: string): Action {
  const says = `Workers take no more steps from ${name}. Running attempts can finish.`;
  return changeQueue(name, "Pause", says);
}

export function resumeQueue(name: string): Action {
  return changeQueue(name, "Resume", `Workers take steps from ${name} again.`);
}

function changeQueue(name: string, title: "Pause" | "Resume", says: string): Action {
  const request = { params: { path: { name } }, body: { paused: title === "Pause" } };
  return {
    title,
    says,
    fields: [],
    command: () => `standfast queue ${title.toLowerCase()} ${name}`,
    run: () => unwrap(client.POST("/v1/queues/{name}", request)),
  };
}

export function pauseSchedule(name: string): Action {
  return {
    title: "Pause",
    says: `${name} starts no runs until it is resumed. Tasks that it has started continue.`,
    fields: [],
    command: () => `standfast schedule pause ${name}`,
    run: () => unwrap(client.POST("/v1/schedules/{name}/pause", { params: { path: { name } } })),
  };
}

export function resumeSchedule(name: string): Action {
  return {
    title: "Resume",
    says: `${name} continues with its next run. Missed runs do not start.`,
    fields: [],
    command: () => `standfast schedule resume ${name}`,
    run: () => unwrap(client.POST("/v1/schedules/{name}/resume", { params: { path: { name } } })),
  };
}

export function triggerSchedule(name: string, onStarted: (task: string) => void): Action {
  return {
    title: "Run now",
    says: `Starts a run of ${name} in addition to its scheduled ones. Its overlap policy applies.`,
    fields: [],
    command: () => `standfast schedule trigger ${name}`,
    run: async () => {
      const request = { params: { path: { name } } };
      const { outcome, task, error } = await unwrap(
        client.POST("/v1/schedules/{name}/trigger", request),
      );
      if (error) throw new Error(error);
      if (outcome === "skipped")
        throw new Error(`Skipped: the previous run, ${task}, is unfinished.`);
      if (task) onStarted(task);
    },
  };
}

/** Answers the hold of a step, or of the task itself. */
export function sendAnswer(
  id: string,
  step: string | null | undefined,
  body: Schemas["AnswerRequest"],
) {
  if (!step)
    return unwrap(client.POST("/v1/tasks/{id}/answers", { params: { path: { id } }, body }));
  const path = { id, step };
  return unwrap(client.POST("/v1/tasks/{id}/steps/{step}/answers", { params: { path }, body }));
}
