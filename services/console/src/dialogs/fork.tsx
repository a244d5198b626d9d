// Starting a new task from where one stood.

import { useState } from "preact/hooks";
import { useLocation } from "preact-iso";
import { Command, Dialog, Failure, useChange } from "../components/parts";
import { answerOf, client, type Schemas } from "../lib/api";
import { useLive } from "../lib/live";
import { json, option, readValue } from "../lib/text";
import { Checkpoints } from "./rewind";
import { namesOf } from "./rewind-plan";

/** Stands for all that has settled by now, where a step is chosen. */
const NOW = "";

interface ForkProps {
  id: string;
  /** The steps that have settled. */
  steps: string[];
}

export function ForkButton({ id, steps }: ForkProps) {
  const [opened, setOpened] = useState<string[]>();
  const close = () => setOpened(undefined);
  return (
    <>
      <button type="button" onClick={() => setOpened(steps)}>
        Fork
      </button>
      {opened && (
        <Dialog title="Fork" onClose={close}>
          <ForkForm id={id} steps={opened} onCancel={close} />
        </Dialog>
      )}
    </>
  );
}

function ForkForm({ id, steps, onCancel }: ForkProps & { onCancel: () => void }) {
  const { route } = useLocation();
  const [from, setFrom] = useState(NOW);
  const [name, setName] = useState("");
  const [text, setText] = useState("");
  const { busy, error, run } = useChange();
  const input = name && text ? { [name]: readValue(text) } : undefined;
  const body = { ...(from !== NOW && { from }), ...(input && { input }) };
  const params = { path: { id } };
  const read = () => answerOf(client.POST("/v1/tasks/{id}/forks/plan", { params, body }));
  const plan = useLive(json([id, body]), read, 5000);
  const submit = (event: Event) => {
    event.preventDefault();
    void run(async () => {
      const forked = await answerOf(client.POST("/v1/tasks/{id}/forks", { params, body }));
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
        A new task goes on from where this one stood. What had settled by then does not run again.
        This task stays as it is.
      </p>
      <label>
        After
        <select value={from} onInput={(event) => setFrom(event.currentTarget.value)}>
          <option value={NOW}>all that has settled by now</option>
          <option value="0">nothing: from the beginning</option>
          {steps.map((step) => (
            <option key={step} value={step}>
              {step}
            </option>
          ))}
          <Checkpoints id={id} />
        </select>
      </label>
      <label>
        Another value for this input
        <input value={name} onInput={(event) => setName(event.currentTarget.value)} />
      </label>
      <label>
        The value, as JSON or text
        <input value={text} onInput={(event) => setText(event.currentTarget.value)} />
      </label>
      <h3>What the new task does</h3>
      <pre class="plan" aria-live="polite">
        {plan.value ? linesOf(plan.value).join("\n") : "…"}
      </pre>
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

/** Says it in the words of the command line. */
function linesOf({ kept, steps, effects, continues }: Schemas["ForkPlan"]): string[] {
  const known = effects.map(({ step, name, uncertain }) => {
    const what = uncertain ? "nobody knows whether it has happened" : "it is not sent again";
    return `is known    effect ${name} of ${step}: ${what}`;
  });
  return [
    `is kept     ${namesOf(kept)}`,
    `runs        ${namesOf(steps)}`,
    ...known,
    ...(continues ? ["goes on     this task too: both do what is still to come"] : []),
  ];
}
