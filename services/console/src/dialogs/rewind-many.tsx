// The dialog for retrying the failed steps of all tasks that match a filter.

import { useState } from "preact/hooks";
import { Dialog, Failure, useChange } from "../components/parts";
import { client, type Schemas, unwrap } from "../lib/api";
import { useLive } from "../lib/live";
import { plural } from "../lib/text";

type Filter = Schemas["StopFilter"];
type Count = Omit<Schemas["CountRewindsResponse"], "next_cursor">;

/** Tasks per request, small enough for frequent progress updates. */
const AT_ONCE = 50;

/** Converts list filters to a bulk filter. Returns undefined if they are empty or unsupported. */
export function filterOfMany(list: Record<string, string>): Filter | undefined {
  const { text, label, ...filter } = list;
  if (text || Object.keys(list).length === 0) return undefined;
  const [name = "", value = ""] = label?.split(/=(.*)/s) ?? [];
  return { ...filter, ...(label && { labels: { [name]: value } }) } as Filter;
}

export function RewindManyButton({ filter }: { filter: Filter }) {
  const [opened, setOpened] = useState<Filter>();
  const close = () => setOpened(undefined);
  return (
    <>
      <button type="button" onClick={() => setOpened(filter)}>
        Retry failed steps
      </button>
      {opened && (
        <Dialog title="Retry failed steps" onClose={close}>
          <RewindManyForm filter={opened} onClose={close} />
        </Dialog>
      )}
    </>
  );
}

function RewindManyForm({ filter, onClose }: { filter: Filter; onClose: () => void }) {
  const [done, setDone] = useState<number>();
  const { busy, error, run } = useChange();
  const { value, error: unread } = useLive("count", () => count(filter), 3_600_000);
  const submit = (event: Event) => {
    event.preventDefault();
    if (!value) return;
    void run(async () => {
      const body = {
        filter: { ...filter, as_of: value.now },
        expected: value.tasks,
        limit: AT_ONCE,
      };
      let sum = 0;
      for (let cursor: string | undefined; ; ) {
        const page = await unwrap(
          client.POST("/v1/rewinds", { body: { ...body, ...(cursor && { cursor }) } }),
        );
        sum += page.rewound;
        setDone(sum);
        if (!page.next_cursor) return;
        cursor = page.next_cursor;
      }
    });
  };
  const isOver = done !== undefined && !busy && !error;
  return (
    <form onSubmit={submit}>
      <p>
        Reruns the failed steps, and their dependents, in every task that matches the current
        filters.
      </p>
      <pre class="plan" aria-live="polite">
        {value ? linesOf(value).join("\n") : "…"}
        {done !== undefined && value && `\nRetried ${done} of ${plural(value.tasks, "task")}`}
      </pre>
      <Failure error={error ?? unread} />
      <div class="buttons">
        {!isOver && (
          <button type="submit" class="primary" disabled={busy || !value?.tasks}>
            Retry
          </button>
        )}
        <button type="button" onClick={onClose}>
          {isOver ? "Close" : "Cancel"}
        </button>
      </div>
    </form>
  );
}

async function count(filter: Filter): Promise<Count> {
  const all: Count = { tasks: 0, ended: 0, steps: 0, effects: 0, refused: [], now: "" };
  for (let cursor: string | undefined; ; ) {
    const body = { filter, ...(cursor && { cursor }) };
    const page = await unwrap(client.POST("/v1/rewinds/count", { body }));
    for (const name of ["tasks", "ended", "steps", "effects"] as const) all[name] += page[name];
    all.refused?.push(...(page.refused ?? []));
    all.now ||= page.now;
    if (!page.next_cursor) return all;
    cursor = page.next_cursor;
  }
}

function linesOf({ tasks, ended, steps, effects, refused = [] }: Count): string[] {
  return [
    `Rerun   ${plural(steps, "step")} in ${plural(tasks, "task")}`,
    ...(ended > 0 ? [`Reopen  ${plural(ended, "finished task")}`] : []),
    ...(effects > 0 ? [`Keep    ${plural(effects, "side effect")} (not sent again)`] : []),
    ...refused.slice(0, 5).map(({ id, why }) => `Skip    ${id}: ${why}`),
  ];
}
