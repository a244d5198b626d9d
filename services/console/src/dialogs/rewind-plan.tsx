// Shows what taking a task back does, and then does just that.

import type { ComponentChildren } from "preact";
import { useState } from "preact/hooks";
import { Command, Failure, useChange } from "../components/parts";
import { answerOf, client, Refusal, type Schemas } from "../lib/api";
import { useLive } from "../lib/live";
import { json, option } from "../lib/text";

/** Steps that are named; of the others only their number is told. */
const NAMED_MAX = 20;

type RewindRequest = Schemas["RewindRequest"];
type RewindPlan = Schemas["RewindPlan"];
type TasksChoice = Schemas["TasksChoice"];

interface RewindPlanFormProps {
  id: string;
  title: string;
  /** What runs again; nothing while what is typed makes no sense. */
  wanted: RewindRequest | undefined;
  /** The command that does the same, without its options. */
  command: string;
  onDone: () => void;
  onCancel: () => void;
  /** What is chosen or typed above the plan. */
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
    wanted && answerOf(client.POST("/v1/tasks/{id}/rewind/plan", { params, body: request }));
  const plan = useLive(json([id, request]), read, 5000);
  const digest = plan.value?.digest ?? "";
  const isKnown = plan.value !== undefined && plan.value !== outdated;
  const submit = (event: Event) => {
    event.preventDefault();
    void run(async () => {
      const body = { ...request, digest, ...(reason && { reason }) };
      try {
        await answerOf(client.POST("/v1/tasks/{id}/rewind", { params, body }));
      } catch (refused) {
        if (!(refused instanceof Refusal && refused.problem.type.endsWith("/plan_moved"))) {
          throw refused;
        }
        setOutdated(plan.value);
        plan.reload();
        throw new Error("The task has moved on. Look again at what this does now.");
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
      <h3>What this does now</h3>
      <pre class="plan" aria-live="polite">
        {plan.value ? linesOf(plan.value).join("\n") : "…"}
      </pre>
      <Undo effects={plan.value?.effects ?? []} chosen={undo} onChoose={setUndo} />
      <Tasks tasks={plan.value?.tasks ?? []} chosen={tasks} onChoose={setTasks} />
      <label>
        Why, for the history
        <input value={reason} onInput={(event) => setReason(event.currentTarget.value)} />
      </label>
      {plan.value && <Command text={command + options.filter(Boolean).join("")} />}
      <Failure error={error ?? plan.error} />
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

/** Lets people choose what is undone before it is sent anew. */
function Undo({ effects, chosen, onChoose }: UndoProps) {
  const names = effects.filter((effect) => effect.can_undo).map((one) => `${one.step}/${one.name}`);
  if (names.length === 0) return null;
  return (
    <fieldset>
      <legend>Undo first, and send anew</legend>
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

/** Says it in the words of the command line. */
function linesOf(plan: RewindPlan): string[] {
  const { steps, withdrawn = [], kept, effects, tasks = [], reopens } = plan;
  const [undone, stays] = [true, false].map((wanted) =>
    effects
      .filter((effect) => (effect.undone ?? false) === wanted)
      .map(({ step, name }) => `effect ${name} of ${step}`),
  );
  return [
    ...(undone ?? []).map((effect) => `is undone   ${effect}: it may be resent`),
    `runs again  ${namesOf(steps)}`,
    ...(withdrawn.length > 0 ? [`withdrawn   ${namesOf(withdrawn)}`] : []),
    ...(kept > 0 ? [`stays       ${kept} of the plan's steps`] : []),
    ...(stays ?? []).map((effect) => `stays       ${effect}: it is not sent again`),
    ...tasks.map(({ step, total, open, choice }) => {
      if (choice === "adopt") return `is adopted  the ${total} tasks of ${step}`;
      if (open === 0) return `runs again  the ${total} tasks of ${step}: their effects remain`;
      return choice === "keep"
        ? `goes on     ${open} of the ${total} tasks of ${step}, alone; all run again`
        : `is stopped  ${open} of the ${total} tasks of ${step}; then all run again`;
    }),
    ...(reopens ? ["goes on     the task, which has ended"] : []),
  ];
}

/** Names steps, as many as fit. */
export function namesOf(steps: string[]): string {
  const more = steps.length - NAMED_MAX;
  const named = steps.slice(0, NAMED_MAX).join(", ") || "nothing";
  return more > 0 ? `${named} and ${more} more` : named;
}

interface TasksProps {
  tasks: Schemas["RewoundTasks"][];
  chosen: TasksChoice;
  onChoose: (choice: TasksChoice) => void;
}

/** Lets people choose what becomes of the tasks that the steps have run. */
function Tasks({ tasks, chosen, onChoose }: TasksProps) {
  if (tasks.length === 0) return null;
  return (
    <label>
      The tasks of these steps
      <select
        value={chosen}
        onInput={(event) => onChoose(event.currentTarget.value as TasksChoice)}
      >
        <option value="stop">run again, once those that run are stopped</option>
        <option value="keep">run again, and those that run go on alone</option>
        <option value="adopt">count; only what did not complete runs again</option>
      </select>
    </label>
  );
}
