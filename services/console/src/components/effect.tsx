// What a side effect sent, for the operator who must decide about it.

import { client, entriesOf, type Schemas, unwrap } from "../lib/api";
import { useRead } from "../lib/task/reload";
import { second } from "../lib/text";
import { Value } from "./value";

const PAGE_SIZE = 200;
const PAGES_MAX = 10;

/** Reads the first pages of a task's side effects. */
export function useEffects(id: string, inputs: unknown[] = []): Schemas["EffectView"][] {
  const readPage = async (cursor: { cursor?: string }) => {
    const params = { path: { id }, query: { limit: PAGE_SIZE, ...cursor } };
    const page = await unwrap(client.GET("/v1/tasks/{id}/effects", { params }));
    return { entries: page.effects, next: page.next_cursor };
  };
  const read = () => entriesOf(PAGES_MAX * PAGE_SIZE, readPage, PAGES_MAX);
  return useRead(id, read, inputs).value?.entries ?? [];
}

interface HeldEffectProps {
  task: string;
  step: string | null | undefined;
  name: string;
}

export function HeldEffect({ task, step, name }: HeldEffectProps) {
  const effect = useEffects(task)
    .filter((it) => it.step === step && it.name === name)
    .at(-1);
  if (!effect) return null;
  return (
    <dl class="card">
      <dt>Attempted at</dt>
      <dd>{second(effect.intended_at)}</dd>
      <dt>Idempotency key</dt>
      <dd>
        <code>{effect.key}</code>
      </dd>
      {effect.request?.value !== undefined && (
        <>
          <dt>Request</dt>
          <dd>
            <Value value={effect.request.value} isExact />
          </dd>
        </>
      )}
    </dl>
  );
}
