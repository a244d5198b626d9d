// The dialog for correcting a task input or step output.

import { useRef, useState } from "preact/hooks";
import { Dialog } from "../components/parts";
import { json, option, readValue } from "../lib/text";
import { RewindPlanForm } from "./rewind-plan";

/** The debounce delay for previews. */
const TYPING_MS = 400;

interface CorrectProps {
  id: string;
  /** The step whose output is corrected. If absent, a task input is corrected. */
  step?: string;
  output?: unknown;
  onDone: () => void;
}

export function CorrectButton(props: CorrectProps) {
  const [isOpen, setOpen] = useState(false);
  return (
    <>
      <button type="button" onClick={() => setOpen(true)}>
        {titleOf(props)}
      </button>
      {isOpen && <CorrectDialog {...props} onClose={() => setOpen(false)} />}
    </>
  );
}

function titleOf({ step }: CorrectProps): string {
  return step ? "Correct output" : "Correct input";
}

function CorrectDialog({ onClose, ...props }: CorrectProps & { onClose: () => void }) {
  const corrected = () => {
    onClose();
    props.onDone();
  };
  return (
    <Dialog title={titleOf(props)} onClose={onClose}>
      <CorrectForm {...props} title={titleOf(props)} onDone={corrected} onCancel={onClose} />
    </Dialog>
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
      <p>Reruns the steps that used this value, and their dependents.</p>
      {!step && (
        <label>
          Input field
          <input
            value={name}
            onInput={(event) => typed({ name: event.currentTarget.value, text })}
          />
        </label>
      )}
      <label>
        Corrected value (JSON or text)
        <textarea
          rows={6}
          value={text}
          onInput={(event) => typed({ name, text: event.currentTarget.value })}
        />
      </label>
    </RewindPlanForm>
  );
}
