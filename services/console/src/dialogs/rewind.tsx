// Going back to a step or a checkpoint.

import { useState } from "preact/hooks";
import { Dialog } from "../components/parts";
import { answerOf, client, type Schemas } from "../lib/api";
import { useLive } from "../lib/live";
import { RewindPlanForm } from "./rewind-plan";

/** Stands for the steps that have failed, where a step is chosen. */
const FAILED = "";

/** Gives the steps that a task can go back to. What has failed comes first, if anything has. */
export function stepsBack(task: Schemas["TaskView"], steps: Schemas["StepView"][]): string[] {
  const isOver = task.state === "completed" || task.state === "failed";
  if (task.state === "cancelled" || (isOver && task.parent)) return [];
  const hasFailed =
    task.state === "failed" ||
    (task.steps.failed ?? 0) > 0 ||
    task.holds?.some(({ reason }) => reason === "failures");
  const begun = steps.filter(
    (step) => !step.finally && (step.attempt > 0 || !/^(pending|ready)$/.test(step.state)),
  );
  return [...(hasFailed ? [FAILED] : []), ...begun.map(({ id }) => id)];
}

interface RewindProps {
  id: string;
  title: string;
  /** Where it can go back to; the first is proposed. */
  steps: string[];
  onDone: () => void;
}

export function RewindButton({ id, title, steps, onDone }: RewindProps) {
  // As it was opened: what happens meanwhile must not change what is chosen.
  const [opened, setOpened] = useState<string[]>();
  const close = () => setOpened(undefined);
  const rewound = () => {
    close();
    onDone();
  };
  return (
    <>
      <button type="button" onClick={() => setOpened(steps)}>
        {title}
      </button>
      {opened && (
        <Dialog title={title} onClose={close}>
          <RewindForm {...{ id, title }} steps={opened} onDone={rewound} onCancel={close} />
        </Dialog>
      )}
    </>
  );
}

function RewindForm({
  id,
  title,
  steps,
  onDone,
  onCancel,
}: RewindProps & { onCancel: () => void }) {
  const [chosen, setChosen] = useState(steps[0] ?? FAILED);
  const isStep = steps.includes(chosen);
  const wanted = chosen === FAILED ? {} : { to: chosen };
  const target = isStep ? [id, chosen].filter(Boolean).join("/") : `${id} --to ${chosen}`;
  return (
    <RewindPlanForm
      {...{ id, title, wanted, onDone, onCancel }}
      command={`standfast rewind ${target}`}
    >
      <p>
        {isStep
          ? "A step runs again, and all that depends on it. The others keep their results."
          : "What has settled after the checkpoint runs again, and all that depends on it."}
      </p>
      {steps.length > 1 && (
        <label>
          Back to
          <select value={chosen} onInput={(event) => setChosen(event.currentTarget.value)}>
            {steps.map((one) => (
              <option key={one} value={one}>
                {one === FAILED ? "what has failed" : one}
              </option>
            ))}
            <Checkpoints id={id} />
          </select>
        </label>
      )}
    </RewindPlanForm>
  );
}

/** The first checkpoints that have a name. */
export function Checkpoints({ id }: { id: string }) {
  const params = { path: { id }, query: { limit: 200 } };
  const read = () => answerOf(client.GET("/v1/tasks/{id}/checkpoints", { params }));
  const { value } = useLive(`${id} checkpoints`, read, 60_000);
  const named = value?.checkpoints.filter(({ name }) => name) ?? [];
  if (named.length === 0) return null;
  return (
    <optgroup label="After a checkpoint">
      {named.map(({ sequence, name, step }) => (
        <option key={sequence} value={sequence}>
          {`${name} (${step})`}
        </option>
      ))}
    </optgroup>
  );
}
