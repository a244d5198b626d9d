// The dialog for rewinding to a step or checkpoint.

import { useState } from "preact/hooks";
import { Icon } from "../components/icon";
import { Dialog } from "../components/parts";
import { client, type Schemas, unwrap } from "../lib/api";
import { useLive } from "../lib/live";
import { RewindPlanForm } from "./rewind-plan";

/** The option value for all failed steps. */
const FAILED = "";

/** Returns the possible rewind targets, starting with the failed steps if there are any. */
export function stepsBack(task: Schemas["TaskView"], steps: Schemas["StepView"][]): string[] {
  const isOver = task.state === "completed" || task.state === "failed";
  if (task.state === "cancelled" || (isOver && task.parent)) return [];
  const hasFailed =
    task.state === "failed" ||
    (task.steps.failed ?? 0) > 0 ||
    task.holds?.some(({ reason }) => reason === "failures");
  const begun = steps.filter(
    (step) =>
      !step.finally &&
      step.skip_reason !== "withdrawn" &&
      (step.attempt > 0 || !/^(pending|ready)$/.test(step.state)),
  );
  return [...(hasFailed ? [FAILED] : []), ...begun.map(({ id }) => id)];
}

interface RewindProps {
  id: string;
  title: string;
  /** The rewind targets. The first is preselected. */
  steps: string[];
  onDone: () => void;
}

export function RewindButton({ id, title, steps, onDone }: RewindProps) {
  // Captured when the dialog opens, so that polling cannot change the form.
  const [opened, setOpened] = useState<string[]>();
  const close = () => setOpened(undefined);
  const rewound = () => {
    close();
    onDone();
  };
  return (
    <>
      <button type="button" onClick={() => setOpened(steps)}>
        <Icon name="rewind" />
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
          ? "Reruns the selected steps and their dependents. Other steps keep their results."
          : "Reruns the steps that finished after the checkpoint, and their dependents."}
      </p>
      {steps.length > 1 && (
        <label>
          Rewind to
          <select value={chosen} onInput={(event) => setChosen(event.currentTarget.value)}>
            {steps.map((one) => (
              <option key={one} value={one}>
                {one === FAILED ? "All failed steps" : one}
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
  const read = () => unwrap(client.GET("/v1/tasks/{id}/checkpoints", { params }));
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
