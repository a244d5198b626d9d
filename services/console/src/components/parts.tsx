// Basic components and hooks shared by pages and dialogs.

import { type ComponentChild, type ComponentChildren, Fragment } from "preact";
import { useEffect, useRef, useState } from "preact/hooks";
import type { Action, Field, Values } from "../lib/actions";
import { ApiError } from "../lib/api";
import { span, words } from "../lib/text";
import { ServerMessage } from "./server-message";

/** A state as a word with a colour; the colour is never the only sign. */
export function State({ name }: { name: string }) {
  return <span class={`state state-${name}`}>{words(name)}</span>;
}

/** How long ago something was, with the exact time at hand. */
export function Ago({ at }: { at: string }) {
  return (
    <time dateTime={at} title={at}>
      {span(Date.now() - Date.parse(at))}
    </time>
  );
}

/** A command of the CLI, selected whole with one click. */
export function Command({ text }: { text: string }) {
  return <code class="command">{text}</code>;
}

/** An error message with its validation errors. */
export function Failure({ error }: { error: Error | undefined }) {
  if (!error) return null;
  const all = error instanceof ApiError ? (error.problem.errors ?? []) : [];
  const faults = all.filter(({ pointer, message }) => error.message !== `${pointer}: ${message}`);
  return (
    <div class="failure" role="alert">
      <p>{error instanceof ApiError ? <ServerMessage text={error.message} /> : error.message}</p>
      {faults.length > 0 && (
        <ul>
          {faults.map((fault) => (
            <li key={fault.pointer + fault.message}>
              <code>{fault.pointer}</code> <ServerMessage text={fault.message} />
            </li>
          ))}
        </ul>
      )}
    </div>
  );
}

interface TableProps {
  label: string;
  columns: string[];
  children: ComponentChildren;
}

/** A table that scrolls sideways on a narrow screen. The children are its rows. */
export function Table({ label, columns, children }: TableProps) {
  return (
    // biome-ignore lint/a11y/noNoninteractiveTabindex: a region that scrolls needs the keyboard
    <section class="scroll" aria-label={label} tabIndex={0}>
      <table>
        <thead>
          <tr>
            {columns.map((name) => (
              <th key={name}>{name}</th>
            ))}
          </tr>
        </thead>
        <tbody>{children}</tbody>
      </table>
    </section>
  );
}

/** Names the page in the browser's tabs and history. */
export function useTitle(title: string): void {
  useEffect(() => {
    document.title = `${title} · Standfast`;
  }, [title]);
}

/** Tracks a mutation's pending state and error. */
export function useChange() {
  const [busy, setBusy] = useState(false);
  const [error, setError] = useState<Error>();
  const run = async (change: () => Promise<unknown>): Promise<boolean> => {
    setBusy(true);
    setError(undefined);
    try {
      await change();
      return true;
    } catch (cause) {
      setError(cause instanceof Error ? cause : new Error(String(cause)));
      return false;
    } finally {
      setBusy(false);
    }
  };
  return { busy, error, run };
}

interface DialogProps {
  title: string;
  onClose: () => void;
  children: ComponentChildren;
}

/** A modal dialog that closes on Escape and restores focus. */
export function Dialog({ title, onClose, children }: DialogProps) {
  const element = useRef<HTMLDialogElement>(null);
  useEffect(() => {
    const opener = document.activeElement as HTMLElement | null;
    element.current?.showModal();
    return () => opener?.focus();
  }, []);
  return (
    <dialog ref={element} onClose={onClose} aria-label={title}>
      <h2>{title}</h2>
      {children}
    </dialog>
  );
}

/** A button that opens a confirmation dialog for an action. */
export function ActionButton({ action, onDone }: { action: Action; onDone: () => void }) {
  const [open, setOpen] = useState(false);
  return (
    <>
      <button type="button" class={action.isDanger ? "danger" : ""} onClick={() => setOpen(true)}>
        {action.title}
      </button>
      {open && <ActionDialog {...{ action, onDone }} onClose={() => setOpen(false)} />}
    </>
  );
}

export interface ActionDialogProps {
  action: Action;
  /** Replaces the buttons once the action no longer applies. */
  ended?: ComponentChild;
  onDone: () => void;
  onClose: () => void;
}

export function ActionDialog({ action, ended, onDone, onClose }: ActionDialogProps) {
  // Captured when the dialog opens, so that polling cannot change the form.
  const [{ title, says, fields, command, run: act, isDanger }] = useState(action);
  const [typed, setTyped] = useState<Values>({});
  const { busy, error, run } = useChange();
  const changed = fields.flatMap(({ name, initial = "" }) => {
    const value = typed[name] ?? "";
    return value === "" || value === initial ? [] : [[name, value] as const];
  });
  const values = Object.fromEntries(changed);
  const submit = async (event: Event) => {
    event.preventDefault();
    if (!ended && (await run(() => act(values)))) {
      onClose();
      onDone();
    }
  };
  const failure = !ended && <Failure error={error} />;
  return (
    <Dialog title={title} onClose={onClose}>
      <form onSubmit={submit}>
        <p>{says}</p>
        {fields.map((field) => (
          <Fragment key={field.name}>
            <label>
              {field.label}
              <Input
                field={field}
                value={typed[field.name] ?? field.initial ?? ""}
                onValue={(value) => setTyped({ ...typed, [field.name]: value })}
              />
            </label>
            {field.isJson && failure}
          </Fragment>
        ))}
        <Command text={command(values)} />
        {!fields.some(({ isJson }) => isJson) && failure}
        {(!busy && ended) || (
          <div class="buttons">
            <button type="submit" class={isDanger ? "danger" : "primary"} disabled={busy}>
              {title}
            </button>
            <button type="button" onClick={onClose}>
              Cancel
            </button>
          </div>
        )}
      </form>
    </Dialog>
  );
}

interface InputProps {
  field: Field;
  value: string;
  onValue: (value: string) => void;
}

function Input({ field, value, onValue }: InputProps) {
  const given = {
    required: field.required ?? false,
    value,
    onInput: (event: { currentTarget: { value: string } }) => onValue(event.currentTarget.value),
  };
  return field.isJson ? <textarea rows={6} spellcheck={false} {...given} /> : <input {...given} />;
}
