// An open hold, with its approval details and answer buttons.

import { useState } from "preact/hooks";
import { escalate, renew, sendAnswer } from "../lib/actions";
import type { Schemas } from "../lib/api";
import { json, minute, option, parseJson, sentence, words } from "../lib/text";
import { Diffs, StandingOption, standingCommand } from "./approval";
import { ChangedRequest, HeldEffect } from "./effect";
import { Exception } from "./exception";
import { fieldsOf, SchemaForm } from "./form";
import { LeaseButton } from "./lease";
import { ActionButton, Ago, Command, Failure, useChange } from "./parts";
import { HoldMessage, ServerMessage } from "./server-message";
import { CopyButton, Value } from "./value";
import "../styles/hold.css";

/** Hold reasons that renewing the lease also resolves. */
const RENEWED = new Set(["limit", "lease_expired"]);

/** The answers that name a side effect. */
const OUTCOMES = new Set(["happened", "not_happened"]);

const TITLES: Record<string, string> = {
  approval: "Approval needed",
  input: "Input needed",
  failures: "Step failed",
  signal: "Waiting for a signal",
  timer: "Waiting for a timer",
  task: "Waiting for child tasks",
  limit: "Limit reached",
  taken: "Taken over",
};

interface HoldProps {
  task: string;
  hold: Schemas["HoldView"];
  question?: Schemas["Question"] | null | undefined;
  /** The exception that caused the hold. */
  error?: Schemas["ErrorDetails"] | null | undefined;
  onAnswered: () => void;
}

export function Hold({ task, hold, question, error, onAnswered }: HoldProps) {
  const [chosen, setChosen] = useState<Schemas["AnswerView"]>();
  const answered = () => {
    setChosen(undefined);
    onAnswered();
  };
  return (
    <section
      class={`hold ${hold.class === "blocked" ? "is-blocked" : ""}`}
      aria-label={`${hold.step ?? "the task"}: ${words(hold.reason)}`}
    >
      <Heading {...{ task, hold }} />
      {question && (
        <div class="request">
          <Card asked={question.asked} reason={question.reason} facts={factsOf(question)} />
          <Diffs question={question} />
        </div>
      )}
      {!question && error && <Exception message={hold.message} details={error} />}
      {!question && !error && (
        <p class="text">
          <HoldMessage hold={hold} />
        </p>
      )}
      {hold.effect?.request != null && <ChangedRequest effect={hold.effect} />}
      {hold.effect && hold.effect.request == null && (
        <HeldEffect task={task} step={hold.step} name={hold.effect.name} />
      )}
      <div class="buttons">
        {hold.answers?.map((answer) => (
          <button
            type="button"
            key={answer.answer}
            class={answer.answer === (question ? "approve" : hold.suggested) ? "primary" : ""}
            aria-expanded={chosen?.answer === answer.answer}
            title={answer.effect}
            onClick={() => setChosen(answer)}
          >
            {sentence(answer.answer)}
          </button>
        ))}
        {question && hold.step && (
          <ActionButton action={escalate(task, hold.step)} onDone={onAnswered} />
        )}
        {!hold.step && RENEWED.has(hold.reason) && (
          <LeaseButton task={task} title="Renew" change={renew} onDone={onAnswered} />
        )}
        <small>
          {hold.ends_by.length > 0 && (
            <ServerMessage text={`Can be resolved by ${hold.ends_by.join(", ")}. `} />
          )}
          {hold.deadline &&
            `Expires at ${minute(hold.deadline)}${hold.then ? ` (${hold.then})` : ""}.`}
        </small>
      </div>
      {hold.class === "blocked" && <Help reason={hold.reason} />}
      {chosen && (
        <Answer
          key={chosen.answer}
          {...{ task, hold, question, answer: chosen }}
          onAnswered={answered}
          onCancel={() => setChosen(undefined)}
        />
      )}
    </section>
  );
}

function Heading({ task, hold }: Pick<HoldProps, "task" | "hold">) {
  return (
    <h3>
      {TITLES[hold.reason] ?? sentence(hold.reason)}{" "}
      {hold.step && (
        <a href={`/tasks/${task}?step=${encodeURIComponent(hold.step)}`}>
          <code>{hold.step}</code>
        </a>
      )}{" "}
      <small>
        for <Ago at={hold.since} />
      </small>
    </h3>
  );
}

function Help({ reason }: { reason: string }) {
  const command = `standfast help troubleshooting ${reason}`;
  return (
    <p class="hold-help quiet">
      Causes and fixes: <code class="quoted">{command}</code>
      <CopyButton text={command} label="Copy the help command" />
    </p>
  );
}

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
  "An earlier call may have sent a similar request, and the code did not receive its result. Check it first: a different request can be sent in addition.";

function factsOf(question: Schemas["Question"]): CardProps["facts"] {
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
      <dd>{stated(value)}</dd>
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

/** The data field of each answer that accepts one. */
const DATA: Record<string, { name: "input" | "receipt"; label: string; required: boolean }> = {
  modify: { name: "input", label: "Input (JSON)", required: true },
  respond: { name: "input", label: "Step output (JSON)", required: true },
  happened: {
    name: "receipt",
    label: "Receipt (JSON). The step receives it as the result, or null if this is empty",
    required: false,
  },
};

/** Returns the JSON with which an answer's data field starts. `asked` is the request's input. */
export function initialData(answer: string, asked: unknown): string {
  const initial = { modify: asked, respond: record(asked).suggested }[answer];
  return initial === undefined ? "" : json(initial);
}

interface AnswerDataProps {
  answer: string;
  asked: unknown;
  text: string;
  onText: (text: string) => void;
}

/** The form or JSON field of an answer that accepts data. */
export function AnswerData({ answer, asked, text, onText }: AnswerDataProps) {
  const data = DATA[answer];
  const schema = answer === "respond" ? record(asked).schema : undefined;
  if (!data) return null;
  if (fieldsOf(schema)) return <SchemaForm {...{ schema, text, onText }} />;
  return (
    <label>
      {data.label}
      <textarea
        rows={Math.min(text.split("\n").length + 1, 16)}
        required={data.required}
        value={text}
        onInput={(event) => onText(event.currentTarget.value)}
        spellcheck={false}
      />
    </label>
  );
}

interface AnswerProps extends HoldProps {
  answer: Schemas["AnswerView"];
  onCancel: () => void;
}

function Answer({ task, hold, question, answer, onAnswered, onCancel }: AnswerProps) {
  const data = DATA[answer.answer];
  const asked = question?.asked.input;
  const [text, setText] = useState(initialData(answer.answer, asked));
  const [note, setNote] = useState("");
  const [always, setAlways] = useState(false);
  const { busy, error, run } = useChange();
  const submit = (event: Event) => {
    event.preventDefault();
    void run(async () => {
      const body: Schemas["AnswerRequest"] = { answer: answer.answer };
      if (note !== "") body.note = note;
      if (always) body.always = true;
      const digest = question?.digest ?? hold.digest;
      if (digest) body.digest = digest;
      if (hold.effect && OUTCOMES.has(answer.answer)) body.effect = hold.effect.name;
      if (data && text.trim() !== "") body[data.name] = parseJson(text);
      await sendAnswer(task, hold.step, body);
      onAnswered();
    });
  };
  return (
    <form class="answer" onSubmit={submit}>
      <p>
        <strong>{sentence(answer.answer)}:</strong> <ServerMessage text={answer.effect} />
      </p>
      <AnswerData answer={answer.answer} asked={asked} text={text} onText={setText} />
      {question && answer.answer === "approve" && (
        <StandingOption question={question} checked={always} onChange={setAlways} />
      )}
      <label>
        Note
        <input value={note} onInput={(event) => setNote(event.currentTarget.value)} />
      </label>
      <Command text={always ? standingCommand(question) : commandOf(answer, text, data?.name)} />
      <Failure error={error} />
      <div class="buttons">
        <button type="submit" class="primary" disabled={busy}>
          Confirm: {words(answer.answer)}
        </button>
        <button type="button" onClick={onCancel}>
          Cancel
        </button>
      </div>
    </form>
  );
}

/** Returns the CLI command with its placeholder replaced by the entered value. */
function commandOf(answer: Schemas["AnswerView"], text: string, name: string | undefined): string {
  const [start = ""] = answer.command.split(` --${name} `);
  if (!name || text.trim() === "") return answer.command;
  return start + option(name, text);
}
