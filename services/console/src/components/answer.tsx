// The form that confirms an answer to one hold.

import type { ComponentChild } from "preact";
import { useLayoutEffect, useRef, useState } from "preact/hooks";
import { sendAnswer } from "../lib/actions";
import type { Schemas } from "../lib/api";
import { digestOf, type Held } from "../lib/shown-holds";
import { json, option, parseJson, sentence, words } from "../lib/text";
import { StandingOption, standingCommand } from "./approval";
import { fieldsOf, SchemaForm } from "./form";
import { Command, Failure, useChange } from "./parts";
import { record } from "./request-card";
import { ServerMessage } from "./server-message";

/** The answers that name a side effect. */
const OUTCOMES = new Set(["happened", "not_happened"]);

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
  /** Why the answer was refused. */
  error: Error | undefined;
}

/** The form or JSON field of an answer that accepts data, with its errors directly below. */
export function AnswerData(props: AnswerDataProps) {
  return (
    <>
      <DataField {...props} />
      <Failure error={props.error} />
    </>
  );
}

function DataField({ answer, asked, text, onText, error }: AnswerDataProps) {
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
        aria-invalid={error !== undefined}
        value={text}
        onInput={(event) => onText(event.currentTarget.value)}
        spellcheck={false}
      />
    </label>
  );
}

interface AnswerProps {
  item: Held;
  answer: Schemas["AnswerView"];
  /** Replaces the buttons once the hold has ended. The fields keep their text and the focus. */
  ended: ComponentChild;
  note: string;
  onNote: (note: string) => void;
  onAnswered: () => void;
  onRefused: () => void;
  onCancel: () => void;
}

export function Answer({ item, answer, ended, note, onNote, ...events }: AnswerProps) {
  const [opened] = useState(item);
  const { task, hold, question } = opened;
  const data = DATA[answer.answer];
  const asked = question?.asked.input;
  const [text, setText] = useState(initialData(answer.answer, asked));
  const [always, setAlways] = useState(false);
  const { busy, error, run } = useChange();
  const form = useRef<HTMLFormElement>(null);
  // This runs before the next key press, which therefore goes to the field.
  useLayoutEffect(() => {
    const fields = "textarea, select, input:not([type=checkbox])";
    form.current?.querySelector<HTMLElement>(fields)?.focus();
  }, []);
  const send = async () => {
    const body: Schemas["AnswerRequest"] = { answer: answer.answer, digest: digestOf(opened) };
    if (note !== "") body.note = note;
    if (always) body.always = true;
    if (hold.effect && OUTCOMES.has(answer.answer)) body.effect = hold.effect.name;
    if (data && text.trim() !== "") body[data.name] = parseJson(text);
    await sendAnswer(task, hold.step, body);
    events.onAnswered();
  };
  const submit = async (event: Event) => {
    event.preventDefault();
    if (!ended && !busy && !(await run(send))) events.onRefused();
  };
  return (
    <form class="answer" ref={form} onSubmit={submit}>
      <p>
        <strong>{sentence(answer.answer)}:</strong> <ServerMessage text={answer.effect} />
      </p>
      <AnswerData
        {...{ answer: answer.answer, asked, text, onText: setText }}
        error={ended ? undefined : error}
      />
      {question && answer.answer === "approve" && (
        <StandingOption question={question} checked={always} onChange={setAlways} />
      )}
      <label>
        Note
        <input value={note} onInput={(event) => onNote(event.currentTarget.value)} />
      </label>
      <Command text={always ? standingCommand(question) : commandOf(answer, text, data?.name)} />
      {/* The user's own answer can end the hold before its response arrives. */}
      {(!busy && ended) || (
        <div class="buttons">
          <button type="submit" class="primary" disabled={busy}>
            Confirm: {words(answer.answer)}
          </button>
          <button type="button" onClick={events.onCancel}>
            Cancel
          </button>
        </div>
      )}
    </form>
  );
}

/** Returns the CLI command with its placeholder replaced by the entered value. */
function commandOf(answer: Schemas["AnswerView"], text: string, name: string | undefined): string {
  const [start = ""] = answer.command.split(` --${name} `);
  if (!name || text.trim() === "") return answer.command;
  return start + option(name, text);
}
