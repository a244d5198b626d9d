// The dialog for forking a task.

import { useMemo, useState } from "preact/hooks";
import { useLocation } from "preact-iso";
import { Icon } from "../components/icon";
import { Command, Dialog, Failure, useChange } from "../components/parts";
import { client, randomKey, type Schemas, unwrap } from "../lib/api";
import { useLive } from "../lib/live";
import { json, option, readValue } from "../lib/text";
import { Checkpoints } from "./rewind";
import { type Line, namesOf, Preview } from "./rewind-plan";

/** The option value for the latest checkpoint. */
const NOW = "";

interface ForkProps {
  id: string;
  /** The steps that have settled. */
  steps: string[];
  /** The preselected step. */
  after?: string | undefined;
}

export function ForkButton({ id, title, steps, after }: ForkProps & { title: string }) {
  const [opened, setOpened] = useState<string[]>();
  const close = () => setOpened(undefined);
  return (
    <>
      <button type="button" onClick={() => setOpened(steps)}>
        <Icon name="fork" />
        {title}
      </button>
      {opened && (
        <Dialog title="Fork" onClose={close}>
          <ForkForm id={id} steps={opened} after={after} onCancel={close} />
        </Dialog>
      )}
    </>
  );
}

function ForkForm({ id, steps, after = NOW, onCancel }: ForkProps & { onCancel: () => void }) {
  const { route } = useLocation();
  const [from, setFrom] = useState(after);
  const [name, setName] = useState("");
  const [text, setText] = useState("");
  const { busy, error, run } = useChange();
  const input = name && text ? { [name]: readValue(text) } : undefined;
  const body = { ...(from !== NOW && { from }), ...(input && { input }) };
  const params = { path: { id } };
  const read = () => unwrap(client.POST("/v1/tasks/{id}/forks/plan", { params, body }));
  const plan = useLive(json([id, body]), read, 5000);
  // Without a key, the server would return an earlier fork with the same request.
  const key = useMemo(randomKey, [json(body)]);
  const submit = (event: Event) => {
    event.preventDefault();
    void run(async () => {
      const headers = { "Idempotency-Key": key };
      const forked = await unwrap(client.POST("/v1/tasks/{id}/forks", { params, body, headers }));
      route(`/tasks/${forked.id}`);
    });
  };
  const options = [
    from !== NOW && option("from", from),
    input && option("input", `${name}=${text}`),
  ];
  return (
    <form onSubmit={submit}>
      <p>
        Creates a new task from a checkpoint, reusing the results of the steps finished by then.
        This task is not changed.
      </p>
      <label>
        Fork after
        <select value={from} onInput={(event) => setFrom(event.currentTarget.value)}>
          <option value={NOW}>All finished steps</option>
          <option value="0">No steps (start from the beginning)</option>
          {steps.map((step) => (
            <option key={step} value={step}>
              {step}
            </option>
          ))}
          <Checkpoints id={id} />
        </select>
      </label>
      <label>
        Input field to override (optional)
        <input value={name} onInput={(event) => setName(event.currentTarget.value)} />
      </label>
      <label>
        New value (JSON or text)
        <input value={text} onInput={(event) => setText(event.currentTarget.value)} />
      </label>
      <Preview lines={plan.value && linesOf(plan.value)} />
      <Command text={`standfast fork ${id}${options.filter(Boolean).join("")}`} />
      <Failure error={error ?? plan.error} />
      <div class="buttons">
        <button type="submit" class="primary" disabled={busy || !plan.value}>
          Fork
        </button>
        <button type="button" onClick={onCancel}>
          Cancel
        </button>
      </div>
    </form>
  );
}

/** Formats the preview. */
function linesOf({ kept, steps, effects, continues }: Schemas["ForkPlan"]): Line[] {
  const known = effects.map(({ step, name, uncertain }): Line => {
    const what = uncertain ? "outcome unknown" : "not sent again";
    return ["Inherit", `effect ${name} of ${step} (${what})`];
  });
  return [
    ["Keep", namesOf(kept)],
    ["Run", namesOf(steps)],
    ...known,
    ...(continues ? [["Share", "side effects with this task, which is still active"] as Line] : []),
  ];
}
