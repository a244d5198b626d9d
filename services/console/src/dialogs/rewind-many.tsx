// Taking back all tasks of a list in which something has failed.

import { useState } from "preact/hooks";
import { Dialog, Failure, useChange } from "../components/parts";
import { answerOf, client, type Schemas } from "../lib/api";
import { useLive } from "../lib/live";

type Filter = Schemas["StopFilter"];
type Count = Omit<Schemas["CountRewindsResponse"], "next_cursor">;

/** Tasks that one call takes back, so that what is done shows soon. */
const AT_ONCE = 50;

/** Makes the filter of many tasks from that of a list; nothing if it can mean none or all. */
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
        Run failures again
      </button>
      {opened && (
        <Dialog title="Run failures again" onClose={close}>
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
        const page = await answerOf(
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
        In each task of this list in which something has failed, that runs again, and all that
        depends on it.
      </p>
      <pre class="plan" aria-live="polite">
        {value ? linesOf(value).join("\n") : "…"}
        {done !== undefined && value && `\n${done} of ${value.tasks} are taken back`}
      </pre>
      <Failure error={error ?? unread} />
      <div class="buttons">
        {!isOver && (
          <button type="submit" class="primary" disabled={busy || !value?.tasks}>
            Run them again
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
    const page = await answerOf(client.POST("/v1/rewinds/count", { body }));
    for (const name of ["tasks", "ended", "steps", "effects"] as const) all[name] += page[name];
    all.refused?.push(...(page.refused ?? []));
    all.now ||= page.now;
    if (!page.next_cursor) return all;
    cursor = page.next_cursor;
  }
}

function linesOf({ tasks, ended, steps, effects, refused = [] }: Count): string[] {
  return [
    `runs again  ${steps} steps in ${tasks} tasks`,
    ...(ended > 0 ? [`goes on     ${ended} tasks that have ended`] : []),
    ...(effects > 0 ? [`stays       ${effects} effects: they are not sent again`] : []),
    ...refused.slice(0, 5).map(({ id, why }) => `is left     ${id}: ${why}`),
  ];
}
