// What a side effect sent, for the operator who must decide about it.

import { client, entriesOf, type Schemas, unwrap } from "../lib/api";
import { useRead } from "../lib/task/reload";
import { parseJson, second } from "../lib/text";
import { Value } from "./value";

const PAGE_SIZE = 200;
const PAGES_MAX = 10;

/** Reads the first pages of a task's side effects. */
export async function readEffects(id: string): Promise<Schemas["EffectView"][]> {
  const readPage = async (cursor: { cursor?: string }) => {
    const params = { path: { id }, query: { limit: PAGE_SIZE, ...cursor } };
    const page = await unwrap(client.GET("/v1/tasks/{id}/effects", { params }));
    return { entries: page.effects, next: page.next_cursor };
  };
  return (await entriesOf(PAGES_MAX * PAGE_SIZE, readPage, PAGES_MAX)).entries;
}

/** The request that was sent, and the one that the step would send now. */
export function ChangedRequest({ effect }: { effect: Schemas["HeldEffectView"] }) {
  const { earlier_request: earlier, request } = effect;
  return (
    <dl class="card">
      <dt>Already sent</dt>
      <dd>{earlier == null ? "The request is no longer stored." : <Request text={earlier} />}</dd>
      <dt>New request</dt>
      <dd>
        <Request text={request ?? ""} />
      </dd>
    </dl>
  );
}

/** A long request is truncated, and so is not valid JSON. */
function Request({ text }: { text: string }) {
  try {
    return <Value value={parseJson(text)} isExact />;
  } catch {
    return <Value value={text} />;
  }
}

interface HeldEffectProps {
  task: string;
  step: string | null | undefined;
  name: string;
}

export function HeldEffect({ task, step, name }: HeldEffectProps) {
  const { value: effects } = useRead(task, () => readEffects(task));
  const effect = effects?.findLast((it) => it.step === step && it.name === name);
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
