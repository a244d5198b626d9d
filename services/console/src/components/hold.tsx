// An open hold, with its approval details and answer buttons.

import { useState } from "preact/hooks";
import { escalate, renew } from "../lib/actions";
import { client, type Schemas, unwrap } from "../lib/api";
import { json, option, parseJson, sentence, words } from "../lib/text";
import { Diffs, StandingOption, standingCommand } from "./approval";
import { fieldsOf, SchemaForm } from "./form";
import { LeaseButton } from "./lease";
import { ActionButton, Ago, Command, Failure, useChange } from "./parts";
import "../styles/hold.css";

/** Hold reasons that renewing the lease also resolves. */
const RENEWED = new Set(["limit", "lease_expired"]);

interface HoldProps {
  task: string;
  hold: Schemas["HoldView"];
  question?: Schemas["Question"] | null | undefined;
  onAnswered: () => void;
}

export function Hold({ task, hold, question, onAnswered }: HoldProps) {
  const [chosen, setChosen] = useState<Schemas["AnswerView"]>();
  const answered = () => {
    setChosen(undefined);
    onAnswered();
  };
  return (
    <section class="hold" aria-label={`${hold.step ?? "the task"}: ${words(hold.reason)}`}>
      <h3>
        {hold.step && (
          <a href={`/tasks/${task}?step=${encodeURIComponent(hold.step)}`}>
            <code>{hold.step}</code>
          </a>
        )}{" "}
        {words(hold.reason)}
        <small>
          for <Ago at={hold.since} />
        </small>
      </h3>
      {question ? <Card question={question} /> : <p class="text">{hold.message}</p>}
      {question && <Diffs question={question} />}
      <p class="quiet">
        {hold.ends_by.length > 0 && `Can be resolved by ${hold.ends_by.join(", ")}. `}
        {hold.deadline && `Expires at ${hold.deadline}${hold.then ? ` (${hold.then})` : ""}.`}
      </p>
      <div class="buttons">
        {hold.answers?.map((answer) => (
          <button
            type="button"
            key={answer.answer}
            class={answer.answer === "approve" ? "primary" : ""}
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
      </div>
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

/** The approval context and the exact operation that would run. */
function Card({ question }: { question: Schemas["Question"] }) {
  const { asked } = question;
  const card = record(asked.card);
  const effect = record(asked.effect);
  const rows: [string, unknown][] = [
    ["Summary", card.says],
    ["Target", effect.target],
    ["Effect class", effect.class],
    ["Scope", card.scope],
    ["Evidence", card.evidence],
    ["Unknowns", card.uncertain],
    ["Consequences", card.consequences],
    ["Undo", asked.effect && (question.undo ?? "Not available")],
    ["Artifacts", card.artifacts],
    ["Reapproval reason", card.reason],
    ["Modified by", card.modified_by],
  ];
  const quorum = `${question.quorum} required; received: ${question.approved_by?.join(", ") || "none"}`;
  return (
    <dl class="card">
      {rows.map(([name, value]) => value != null && <Row key={name} name={name} value={value} />)}
      {question.reason === "approval" && (
        <Row name="Will run" value={`${asked.handler} ${json(asked.input)}`} exact />
      )}
      {question.quorum > 1 && <Row name="Approvals" value={quorum} />}
    </dl>
  );
}

function Row({ name, value, exact }: { name: string; value: unknown; exact?: boolean }) {
  const text = stated(value);
  return (
    <>
      <dt>{name}</dt>
      <dd>{exact ? <pre>{text}</pre> : text}</dd>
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

function record(value: unknown): Record<string, unknown> {
  return typeof value === "object" && value !== null ? (value as Record<string, unknown>) : {};
}

/** The data field of each answer that accepts one. */
const DATA: Record<string, { name: "input" | "receipt"; label: string; required: boolean }> = {
  modify: { name: "input", label: "Input (JSON)", required: true },
  respond: { name: "input", label: "Step output (JSON)", required: true },
  happened: { name: "receipt", label: "Receipt (JSON, optional)", required: false },
};

interface AnswerProps extends HoldProps {
  answer: Schemas["AnswerView"];
  onCancel: () => void;
}

function Answer({ task, hold, question, answer, onAnswered, onCancel }: AnswerProps) {
  const data = DATA[answer.answer];
  const asked = question?.asked.input;
  const { schema, suggested } = answer.answer === "respond" ? record(asked) : {};
  const initial = answer.answer === "modify" ? asked : suggested;
  const [text, setText] = useState(initial === undefined ? "" : json(initial));
  const [note, setNote] = useState("");
  const [always, setAlways] = useState(false);
  const { busy, error, run } = useChange();
  const submit = (event: Event) => {
    event.preventDefault();
    void run(async () => {
      const body: Schemas["AnswerRequest"] = { answer: answer.answer };
      if (note !== "") body.note = note;
      if (always) body.always = true;
      if (question) body.digest = question.digest;
      if (hold.effect) body.effect = hold.effect.name;
      if (data && text.trim() !== "") body[data.name] = parseJson(text);
      await send(task, hold.step, body);
      onAnswered();
    });
  };
  return (
    <form class="answer" onSubmit={submit}>
      <p>
        <strong>{sentence(answer.answer)}:</strong> {answer.effect}
      </p>
      {data && fieldsOf(schema) ? (
        <SchemaForm schema={schema} text={text} onText={setText} />
      ) : (
        data && (
          <label>
            {data.label}
            <textarea
              rows={Math.min(text.split("\n").length + 1, 16)}
              required={data.required}
              value={text}
              onInput={(event) => setText(event.currentTarget.value)}
              spellcheck={false}
            />
          </label>
        )
      )}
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

function send(id: string, step: string | null | undefined, body: Schemas["AnswerRequest"]) {
  if (!step)
    return unwrap(client.POST("/v1/tasks/{id}/answers", { params: { path: { id } }, body }));
  const path = { id, step };
  return unwrap(client.POST("/v1/tasks/{id}/steps/{step}/answers", { params: { path }, body }));
}
