// The content of an approval or input request.

import type { Schemas } from "../lib/api";
import { json } from "../lib/text";
import { Value } from "./value";

interface CardProps extends Pick<Schemas["Question"], "asked" | "reason"> {
  /** Further rows. Those without a value are omitted. */
  facts: Record<string, unknown>;
}

/** The approval context and the exact operation that would run. */
export function Card({ asked, reason, facts }: CardProps) {
  const card = record(asked.card);
  const effect = record(asked.effect);
  const isQuestionOnly = asked.handler === "approval" && json(asked.input) === "{}";
  const hasDiffs = "workspace" in record(card.artifacts);
  // The diffs are displayed in full below the card.
  const artifacts = Object.entries(record(card.artifacts))
    .filter(([name]) => !(hasDiffs && /^workspace$|\/workspace\.diff$/.test(name)))
    .map(([name, digest]) => `${name} (${String(digest).slice(0, 12)})`);
  const rows: [string, unknown][] = [
    ["Summary", card.says],
    ["Target", effect.target],
    ["Effect class", effect.class],
    ["Scope", card.scope],
    ["Evidence", hasDiffs && stated(card.evidence) === "workspace" ? undefined : card.evidence],
    ["Unknowns", card.uncertain],
    ["Consequences", card.consequences],
    ["Artifacts", artifacts.length > 0 ? artifacts : undefined],
    ["Reapproval reason", card.reason],
    ["Modified by", card.modified_by],
    ...Object.entries(facts),
  ];
  return (
    <dl class="card">
      {rows.map(([name, value]) => value != null && <Row key={name} name={name} value={value} />)}
      {reason === "approval" && !isQuestionOnly && (
        <>
          <dt>Will run</dt>
          <dd>
            <Value value={asked.input} prefix={`${asked.handler} `} isExact />
          </dd>
        </>
      )}
    </dl>
  );
}

export const RELATED_EFFECT_NOTE =
  "An earlier call may have sent this request, or has sent one that conflicts with it. It is not repeated without a decision.";

export function factsOf(question: Schemas["Question"]): CardProps["facts"] {
  const { asked, undo, quorum, related_effects: related } = question;
  const received = question.approved_by?.join(", ") || "none";
  return {
    Undo: asked.effect && (undo ?? "Not available"),
    "Already sent": sentNote(question),
    "Possibly sent": related && `${related.join(", ")}. ${RELATED_EFFECT_NOTE}`,
    Approvals: quorum > 1 ? `${quorum} required; received: ${received}` : undefined,
  };
}

function sentNote({ confirmed_effects: sent = [] }: Schemas["Question"]): string | undefined {
  if (sent.length === 0) return undefined;
  return `${sent.join(", ")}. Approving does not repeat it: a plain retry reuses the receipt or the idempotency key, and anything else waits for an operator. Rejecting does not undo it, and the code continues without the receipt.`;
}

function Row({ name, value }: { name: string; value: unknown }) {
  return (
    <>
      <dt>{name}</dt>
      <dd>{Array.isArray(value) ? value.map(stated).join("\n") : stated(value)}</dd>
    </>
  );
}

function stated(value: unknown): string {
  if (typeof value === "string") return value;
  if (Array.isArray(value)) return value.map(stated).join(" · ");
  if (typeof value !== "object" || value === null) return String(value);
  return Object.entries(value)
    .map(([name, one]) => `${name}: ${stated(one)}`)
    .join(" · ");
}

export function record(value: unknown): Record<string, unknown> {
  return typeof value === "object" && value !== null ? (value as Record<string, unknown>) : {};
}
