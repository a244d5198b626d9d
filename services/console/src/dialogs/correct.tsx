// Putting a wrong value right, so that what has used it runs again.

import { useRef, useState } from "preact/hooks";
import { Dialog } from "../components/parts";
import { json, option, readValue } from "../lib/text";
import { RewindPlanForm } from "./rewind-plan";

/** How long nobody types before what is typed counts. */
const TYPING_MS = 400;

interface CorrectProps {
  id: string;
  /** The step whose output was wrong, with that output; without one, an input of the task was. */
  step?: string;
  output?: unknown;
  onDone: () => void;
}

export function CorrectButton(props: CorrectProps) {
  const [isOpen, setOpen] = useState(false);
  const close = () => setOpen(false);
  const title = props.step ? "Correct the output" : "Correct an input";
  const corrected = () => {
    close();
    props.onDone();
  };
  return (
    <>
      <button type="button" onClick={() => setOpen(true)}>
        {title}
      </button>
      {isOpen && (
        <Dialog title={title} onClose={close}>
          <CorrectForm {...props} title={title} onDone={corrected} onCancel={close} />
        </Dialog>
      )}
    </>
  );
}

function CorrectForm(props: CorrectProps & { title: string; onCancel: () => void }) {
  const { id, step, output, title, onDone, onCancel } = props;
  const [name, setName] = useState("");
  const [text, setText] = useState(step ? json(output) : "");
  const [settled, setSettled] = useState<{ name: string; text: string }>();
  const typing = useRef<ReturnType<typeof setTimeout>>(undefined);
  const typed = (next: { name: string; text: string }) => {
    setName(next.name);
    setText(next.text);
    setSettled(undefined);
    clearTimeout(typing.current);
    typing.current = setTimeout(() => setSettled(next), TYPING_MS);
  };
  const value = settled && readValue(settled.text);
  const wanted = step ? { output: { step, value } } : { input: { [settled?.name ?? ""]: value } };
  const isWhole = settled && (step || settled.name) && settled.text.trim() !== "";
  const assignment = option(step ? "output" : "input", `${step ?? name}=${text}`);
  const command = `standfast correct ${id}${assignment}`;
  return (
    <RewindPlanForm
      {...{ id, title, command, onDone, onCancel }}
      wanted={isWhole ? wanted : undefined}
    >
      <p>Only what has used the value runs again, and what depends on that.</p>
      {!step && (
        <label>
          Input
          <input
            value={name}
            onInput={(event) => typed({ name: event.currentTarget.value, text })}
          />
        </label>
      )}
      <label>
        Right value, as JSON or text
        <textarea
          rows={6}
          value={text}
          onInput={(event) => typed({ name, text: event.currentTarget.value })}
        />
      </label>
    </RewindPlanForm>
  );
}
