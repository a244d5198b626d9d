// A task's budget and permissions, with controls to change them.

import { useState } from "preact/hooks";
import { narrow, renew, revoke, revokeStanding } from "../lib/actions";
import { client, type Schemas, unwrap } from "../lib/api";
import { useRead } from "../lib/task/reload";
import { amount, costs, minute, span, words } from "../lib/text";
import { ActionButton, ActionDialog, Failure, useChange } from "./parts";

type View = Schemas["LeaseView"];

/** Counters that are shown only when they have a limit. */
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
    return (
      <div class="lease surface">
        <span class="quiet">This task has no lease of its own.</span>
        {isOpen && (
          <LeaseButton {...{ task, change: narrow }} title="Set limits" onDone={onChange} />
        )}
        {more.length > 0 && <p>Usage: {more.join(" · ")}</p>}
      </div>
    );
  }
  return (
    <section class="lease surface" aria-label="Budget and permissions">
      <h2>Budget and permissions</h2>
      {isOpen && (
        <div class="buttons">
          <LeaseButton {...{ task, change: renew }} title="Renew" onDone={onChange} />
          <LeaseButton {...{ task, change: narrow }} title="Restrict" onDone={onChange} />
          {!lease.over && <ActionButton action={revoke(task)} onDone={onChange} />}
        </div>
      )}
      <dl class="terms">
        <Term name={lease.over && isOpen ? "Expired" : "Expires"} value={end(lease)} />
        <Term name="Allowed tools" value={tools?.join(", ") || "any"} />
        <Term name="Allowed side effects" value={effects ? effects.join(", ") || "none" : "any"} />
        {more.length > 0 && <Term name="Other usage" value={more.join(" · ")} />}
      </dl>
      <ul class="limits">
        {limits.map((limit) => (
          <Limit key={limit.meter} limit={limit} />
        ))}
      </ul>
      {isOpen && lease.standing?.length ? <StandingApprovals lease={lease} /> : null}
    </section>
  );
}

function StandingApprovals({ lease }: { lease: View }) {
  const params = { path: { id: lease.task } };
  const read = () => unwrap(client.GET("/v1/tasks/{id}/standing-approvals", { params }));
  const { value, error, reload } = useRead(`${lease.task} standing`, read, [lease]);
  return (
    <ul class="limits" aria-label="Standing approvals">
      {value?.items.map(({ tool, by }) => (
        <li key={`${tool} ${by}`}>
          <strong>{tool}</strong>
          <span>Always approved by {by}</span>
          <ActionButton action={revokeStanding(lease.task, tool)} onDone={reload} />
        </li>
      ))}
      {error && (
        <li>
          <Failure error={error} />
        </li>
      )}
    </ul>
  );
}

function end({ ends_at: at, over }: View): string {
  if (!at) return "when the task ends";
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

/** A bar of spent and reserved amounts relative to the limit. */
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
          {ask != null && ` · approval required above ${shown(ask)}`}
          {then !== "pause" && ` · at the limit: ${then}`}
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

/** A button that fetches the current lease and opens a dialog to change it. */
export function LeaseButton({ task, title, change, onDone }: LeaseButtonProps) {
  const [lease, setLease] = useState<View>();
  const { busy, error, run } = useChange();
  const path = { params: { path: { id: task } } };
  const open = () =>
    run(async () => setLease(await unwrap(client.GET("/v1/tasks/{id}/lease", path))));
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
