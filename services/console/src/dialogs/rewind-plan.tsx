// The form that previews and confirms a rewind or correction.

import type { ComponentChildren } from "preact";
import { useState } from "preact/hooks";
import { Command, Failure, useChange } from "../components/parts";
import { ApiError, client, type Schemas, unwrap } from "../lib/api";
import { useLive } from "../lib/live";
import { json, option, plural } from "../lib/text";

/** The maximum number of steps listed by name. */
const NAMED_MAX = 20;

type RewindRequest = Schemas["RewindRequest"];
type RewindPlan = Schemas["RewindPlan"];
type TasksChoice = Schemas["TasksChoice"];

interface RewindPlanFormProps {
  id: string;
  title: string;
  /** The request to preview, or undefined while the input is incomplete. */
  wanted: RewindRequest | undefined;
  /** The command that does the same, without its options. */
  command: string;
  onDone: () => void;
  onCancel: () => void;
  /** The controls above the preview. */
  children: ComponentChildren;
}

export function RewindPlanForm(props: RewindPlanFormProps) {
  const { id, title, wanted, command, onDone, onCancel, children } = props;
  const [undo, setUndo] = useState<string[]>([]);
  const [tasks, setTasks] = useState<TasksChoice>("stop");
  const [reason, setReason] = useState("");
  const [outdated, setOutdated] = useState<RewindPlan>();
  const { busy, error, run } = useChange();
  const params = { path: { id } };
  const request = { ...wanted, undo, ...(tasks !== "stop" && { all_tasks: tasks }) };
  const read = async () =>
    wanted && unwrap(client.POST("/v1/tasks/{id}/rewind/plan", { params, body: request }));
  const plan = useLive(json([id, request]), read, 5000);
  const digest = plan.value?.digest ?? "";
  const isKnown = plan.value !== undefined && plan.value !== outdated;
  const submit = (event: Event) => {
    event.preventDefault();
    void run(async () => {
      const body = { ...request, digest, ...(reason && { reason }) };
      try {
        await unwrap(client.POST("/v1/tasks/{id}/rewind", { params, body }));
      } catch (refused) {
        if (!(refused instanceof ApiError && refused.problem.type.endsWith("/plan_moved"))) {
          throw refused;
        }
        setOutdated(plan.value);
        plan.reload();
        throw new Error("The task has changed. Review the updated preview and confirm again.");
      }
      onDone();
    });
  };
  const options = [
    ...undo.map((effect) => option("undo", effect).replace("--undo ", "--undo=")),
    tasks !== "stop" && option("tasks", tasks),
    option("digest", digest.slice(0, 12)),
    reason && option("reason", reason),
  ];
  return (
    <form onSubmit={submit}>
      {children}
      <Failure error={plan.error} />
      <Preview lines={plan.value && linesOf(plan.value)} />
      <Undo effects={plan.value?.effects ?? []} chosen={undo} onChoose={setUndo} />
      <Tasks tasks={plan.value?.tasks ?? []} chosen={tasks} onChoose={setTasks} />
      <label>
        Reason
        <input value={reason} onInput={(event) => setReason(event.currentTarget.value)} />
      </label>
      {plan.value && <Command text={command + options.filter(Boolean).join("")} />}
      <Failure error={error} />
      <div class="buttons">
        <button type="submit" class="primary" disabled={busy || !isKnown}>
          {title}
        </button>
        <button type="button" onClick={onCancel}>
          Cancel
        </button>
      </div>
    </form>
  );
}

interface UndoProps {
  effects: RewindPlan["effects"];
  chosen: string[];
  onChoose: (effects: string[]) => void;
}

/** Selects the side effects to undo. */
function Undo({ effects, chosen, onChoose }: UndoProps) {
  const names = effects.filter((effect) => effect.can_undo).map((one) => `${one.step}/${one.name}`);
  if (names.length === 0) return null;
  return (
    <fieldset>
      <legend>Side effects to undo before rerunning</legend>
      {names.map((name) => (
        <label key={name} class="choice">
          <input
            type="checkbox"
            checked={chosen.includes(name)}
            onChange={({ currentTarget: { checked } }) => {
              const others = chosen.filter((one) => one !== name);
              onChoose(checked ? [...others, name] : others);
            }}
          />{" "}
          {name}
        </label>
      ))}
    </fieldset>
  );
}

/** An action of a preview, and what it applies to. */
export type Line = [verb: string, object: string];

export function Preview({ lines }: { lines: Line[] | undefined }) {
  return (
    <>
      <h3>Preview</h3>
      <div class="preview" aria-live="polite">
        {!lines && "…"}
        {lines?.map(([verb, object], index) => (
          <p key={index}>
            <strong>{verb}</strong> <span>{object}</span>
          </p>
        ))}
      </div>
    </>
  );
}

function linesOf(plan: RewindPlan): Line[] {
  const { steps, resumed = [], withdrawn = [], kept, effects, tasks = [], reopens } = plan;
  const rerun = steps.filter((step) => !resumed.includes(step));
  const lines: Line[] = [];
  for (const { step, name } of effects.filter(({ undone }) => undone)) {
    lines.push(["Undo", `effect ${name} of ${step} (may be sent again)`]);
  }
  if (resumed.length > 0) lines.push(["Resume", namesOf(resumed)]);
  if (rerun.length > 0 || resumed.length === 0) lines.push(["Rerun", namesOf(rerun)]);
  if (withdrawn.length > 0) lines.push(["Withdraw", namesOf(withdrawn)]);
  if (kept > 0) lines.push(["Keep", plural(kept, "step")]);
  for (const { step, name } of effects.filter(({ undone }) => !undone)) {
    lines.push(["Keep", `effect ${name} of ${step} (not sent again)`]);
  }
  lines.push(...tasks.flatMap(startedLines), ...warningLines(plan));
  if (reopens) lines.push(["Reopen", "the finished task"]);
  return lines;
}

function warningLines({ signals = [], cleaned_up = [], forks = [] }: RewindPlan): Line[] {
  const warnings: [string[], string][] = [
    [signals, "These waits lose their signals. Send them again, with new IDs"],
    [cleaned_up, "These cleanups have run, so the code may use something that they released"],
    [forks, "These tasks keep the receipts of undone side effects"],
  ];
  return warnings
    .filter(([names]) => names.length > 0)
    .map(([names, text]) => ["Warning", `${text}: ${namesOf(names)}`]);
}

/** Describes what happens to the tasks that a step has started. */
function startedLines(tasks: Schemas["RewoundTasks"]): Line[] {
  const { step, successor, effects = 0, cancelled = 0, turns = 0 } = tasks;
  if (turns > 0) {
    const rerun: Line = ["Rerun", `${plural(turns, "later turn")} of the conversation`];
    const kept: Line = [
      "Keep",
      `${plural(effects, "side effect")} of later turns (not sent again)`,
    ];
    return effects > 0 ? [rerun, kept] : [rerun];
  }
  const lines: Line[] = [
    successor
      ? ["Replace", `the continuation ${successor} and all later generations`]
      : childrenLine(tasks),
  ];
  if (effects > 0) {
    lines.push([
      "Keep",
      `${plural(effects, "side effect")} of the tasks of ${step} (not sent again without a decision)`,
    ]);
  }
  if (cancelled > 0) {
    lines.push([
      "Cancelled",
      `${plural(cancelled, "task")} of ${step} (rerun only with another input, or by a rewind to ${step})`,
    ]);
  }
  return lines;
}

function childrenLine({ step, total, open, choice }: Schemas["RewoundTasks"]): Line {
  const children = `${plural(total, "child task")} of ${step}`;
  if (choice === "adopt") return ["Reuse", `${children}, unless their call changes`];
  if (open === 0) return ["Rerun", `${children} (side effects are kept)`];
  return [choice === "keep" ? "Detach" : "Cancel", `${open} of ${children}, then rerun all`];
}

/** Names steps, as many as fit. */
export function namesOf(steps: string[]): string {
  const more = steps.length - NAMED_MAX;
  const named = steps.slice(0, NAMED_MAX).join(", ") || "no steps";
  return more > 0 ? `${named} and ${more} more` : named;
}

interface TasksProps {
  tasks: Schemas["RewoundTasks"][];
  chosen: TasksChoice;
  onChoose: (choice: TasksChoice) => void;
}

/** Selects how child tasks are handled. */
function Tasks({ tasks, chosen, onChoose }: TasksProps) {
  // Continuations and later turns are always replaced.
  if (tasks.every(({ successor, turns }) => successor || turns)) return null;
  return (
    <label>
      Child and detached tasks
      <select
        value={chosen}
        onInput={(event) => onChoose(event.currentTarget.value as TasksChoice)}
      >
        <option value="stop">Cancel unfinished tasks, then rerun all</option>
        <option value="keep">Detach unfinished tasks, then rerun all</option>
        <option value="adopt">Reuse, and rerun only those that did not complete</option>
      </select>
    </label>
  );
}
