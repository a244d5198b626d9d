// What a task may do, what it has spent of that, and how people change it.

import { useState } from "preact/hooks";
import { narrow, renew, revoke } from "../lib/actions";
import { answerOf, client, type Schemas } from "../lib/api";
import { amount, costs, minute, span, words } from "../lib/text";
import { ActionButton, ActionDialog, Failure, useChange } from "./parts";

type View = Schemas["LeaseView"];

/** What is counted and not spent: only a limit makes it worth a look. */
const COUNTED = ["attempts", "failures", "repeats", "idle_steps"];

interface LeaseProps {
  lease: View;
  /** Whether it can still be changed. */
  isOpen: boolean;
  onChange: () => void;
}

export function Lease({ lease, isOpen, onChange }: LeaseProps) {
  const { task, tools, effects, limits = [] } = lease;
  const named = new Set([...COUNTED, ...limits.map(({ meter }) => meter)]);
  const others = Object.entries(lease.spent_micros).filter(([meter]) => !named.has(meter));
  const more = costs(Object.fromEntries(others));
  if (!lease.leased) {
    if (!isOpen) return null;
    return (
      <div class="no-lease">
        <span class="quiet">It may do all that its submitter may.</span>
        <LeaseButton {...{ task, change: narrow }} title="Limit it" onDone={onChange} />
      </div>
    );
  }
  return (
    <section class="lease" aria-label="What it may do">
      <h2>What it may do</h2>
      {isOpen && (
        <div class="buttons">
          <LeaseButton {...{ task, change: renew }} title="Renew" onDone={onChange} />
          <LeaseButton {...{ task, change: narrow }} title="Narrow" onDone={onChange} />
          {!lease.over && <ActionButton action={revoke(task)} onDone={onChange} />}
        </div>
      )}
      <dl class="terms">
        <Term name={lease.over ? "Over since" : "Until"} value={end(lease)} />
        <Term name="Tools" value={tools?.join(", ") || "any"} />
        <Term name="Effects" value={effects ? effects.join(", ") || "none" : "any"} />
        {more.length > 0 && <Term name="Spent besides" value={more.join(" · ")} />}
      </dl>
      <ul class="limits">
        {limits.map((limit) => (
          <Limit key={limit.meter} limit={limit} />
        ))}
      </ul>
    </section>
  );
}

function end({ ends_at: at, over }: View): string {
  if (!at) return "the end of the task";
  const left = Date.parse(at) - Date.now();
  return minute(at) + (over || left < 0 ? "" : `, in ${span(left)}`);
}

function Term({ name, value }: { name: string; value: string }) {
  return (
    <div>
      <dt>{name}</dt>
      <dd>{value}</dd>
    </div>
  );
}

/** What was spent and reserved, as a part of what is allowed. */
function Limit({ limit }: { limit: Schemas["LimitView"] }) {
  const { meter, reserved_micros: reserved = 0, then } = limit;
  const spent = Number(limit.spent_micros); // a huge total is parsed as a bigint
  const { ask_micros: ask, limit_micros: most } = limit;
  const whole = Math.max(most ?? ask ?? 0, spent + reserved, 1);
  const percent = (micros: number) => `${(micros / whole) * 100}%`;
  const shown = (micros: number) => amount(meter, micros);
  return (
    <li>
      <strong>{words(meter)}</strong>
      <span class="meter" aria-hidden="true">
        <span class="spent" style={{ width: percent(spent) }} />
        <span class="reserved" style={{ width: percent(reserved) }} />
        {ask != null && <span class="ask" style={{ left: percent(ask) }} />}
      </span>
      <span>
        {shown(spent)}
        {most != null && ` of ${shown(most)}`}
        <small>
          {reserved > 0 && ` · ${shown(reserved)} reserved`}
          {ask != null && ` · asks at ${shown(ask)}`}
          {then !== "pause" && ` · then: ${then}`}
        </small>
      </span>
    </li>
  );
}

interface LeaseButtonProps {
  task: string;
  title: string;
  change: typeof renew;
  onDone: () => void;
}

/** A button that reads what a task may do now, and lets a person change that. */
export function LeaseButton({ task, title, change, onDone }: LeaseButtonProps) {
  const [lease, setLease] = useState<View>();
  const { busy, error, run } = useChange();
  const path = { params: { path: { id: task } } };
  const open = () =>
    run(async () => setLease(await answerOf(client.GET("/v1/tasks/{id}/lease", path))));
  return (
    <>
      <button type="button" disabled={busy} onClick={open}>
        {title}
      </button>
      <Failure error={error} />
      {lease && (
        <ActionDialog action={change(lease)} {...{ onDone }} onClose={() => setLease(undefined)} />
      )}
    </>
  );
}
