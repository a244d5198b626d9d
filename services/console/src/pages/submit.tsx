// The page for submitting a JSON or YAML plan.

import { useMemo, useState } from "preact/hooks";
import { useLocation } from "preact-iso";
import { PageHeading } from "../components/page";
import { Command, Failure, useChange, useTitle } from "../components/parts";
import { client, randomKey, unwrap } from "../lib/api";
import { parseJson } from "../lib/text";

const EXAMPLE = `kind: hello
steps:
  - id: hi
    uses: exec
    with:
      command: [echo, hello]
`;

export function Submit() {
  useTitle("Submit a plan");
  const { route } = useLocation();
  const [text, setText] = useState(EXAMPLE);
  const { busy, error, run } = useChange();
  // Resubmitting the same text returns the same task.
  const key = useMemo(randomKey, [text]);
  const submit = (event: Event) => {
    event.preventDefault();
    void run(async () => {
      const body = await planOf(text);
      const headers = { "Idempotency-Key": key };
      const { id } = await unwrap(client.POST("/v1/tasks", { body, headers }));
      route(`/tasks/${id}`);
    });
  };
  const open = async (files: FileList | null) => {
    const file = files?.[0];
    if (file) setText(await file.text());
  };
  return (
    <form class="submit-page" onSubmit={submit}>
      <PageHeading title="Submit a plan" summary="Start a task from a YAML or JSON plan." />
      <div class="plan-editor surface">
        <div>
          <label for="plan">Plan (YAML or JSON)</label>
          <label class="button">
            Load from file
            <input
              type="file"
              class="visually-hidden"
              accept=".json,.yaml,.yml"
              onChange={(event) => void open(event.currentTarget.files)}
            />
          </label>
        </div>
        <textarea
          id="plan"
          rows={20}
          value={text}
          spellcheck={false}
          onInput={(event) => setText(event.currentTarget.value)}
        />
      </div>
      <Failure error={error} />
      <div class="submit-actions">
        <button type="submit" class="primary" disabled={busy}>
          Submit
        </button>
        <Command text="standfast submit plan.yaml" />
      </div>
    </form>
  );
}

async function planOf(text: string): Promise<never> {
  if (/^\s*\{/.test(text)) return parseJson(text) as never;
  const { parseYaml } = await import("../lib/yaml");
  return parseYaml(text) as never;
}
