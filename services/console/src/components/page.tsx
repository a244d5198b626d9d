// Headings, filters and placeholders shared by the list pages.

import type { ComponentChildren, Ref } from "preact";
import { useEffect, useLayoutEffect, useRef, useState } from "preact/hooks";
import { span } from "../lib/text";
import { Glyph, type GlyphName } from "./glyph";

/** The pause in typing after which a filter applies. */
const TYPING_MS = 300;

interface PageHeadingProps {
  title: string;
  summary?: string;
  children?: ComponentChildren;
}

export function PageHeading({ title, summary, children }: PageHeadingProps) {
  return (
    <div class="page-heading">
      <div>
        <h1>{title}</h1>
        {summary && <p>{summary}</p>}
      </div>
      {children}
    </div>
  );
}

interface EmptyStateProps {
  glyph: GlyphName;
  title: string;
  children?: ComponentChildren;
}

export function EmptyState({ glyph, title, children }: EmptyStateProps) {
  return (
    <div class="empty-state surface">
      <Glyph name={glyph} />
      <strong>{title}</strong>
      {children && <p>{children}</p>}
    </div>
  );
}

export function Loading() {
  return <p class="loading-state">Loading…</p>;
}

interface FilterProps {
  label: string;
  value: string | undefined;
  onValue: (value: string) => void;
}

interface TextFilterProps extends FilterProps {
  isSearch?: boolean;
  inputRef?: Ref<HTMLInputElement>;
  /** Whether a text is complete enough to apply while typing. Enter always applies it. */
  isComplete?: (text: string) => boolean;
}

/** A text filter that applies while typing. */
export function TextFilter(props: TextFilterProps) {
  const { label, value = "", isSearch, inputRef = null, isComplete = () => true } = props;
  const [typed, setTyped] = useState<string>();
  const latest = useRef(props.onValue);
  latest.current = props.onValue;
  const timer = useRef<ReturnType<typeof setTimeout>>(undefined);
  useEffect(() => () => clearTimeout(timer.current), []);
  // The URL wins once it differs from the text, for instance after "Clear filters".
  useLayoutEffect(() => setTyped((text) => (text?.trim() === value ? text : undefined)), [value]);
  const apply = (text: string) => {
    clearTimeout(timer.current);
    latest.current(text.trim());
  };
  const type = (text: string) => {
    setTyped(text);
    clearTimeout(timer.current);
    if (text === "" || isComplete(text)) timer.current = setTimeout(apply, TYPING_MS, text);
  };
  return (
    <span class={isSearch ? "text-filter search" : "text-filter"}>
      {isSearch && <Glyph name="search" />}
      <input
        ref={inputRef}
        type="search"
        aria-label={label}
        placeholder={label}
        spellcheck={false}
        value={typed ?? value}
        onInput={(event) => type(event.currentTarget.value)}
        onKeyDown={(event) => event.key === "Enter" && apply(event.currentTarget.value)}
      />
    </span>
  );
}

/** A filter with fixed choices, given as values and their labels. The first is the default. */
export function SelectFilter(props: FilterProps & { choices: [string, string][] }) {
  const { label, value = "", choices, onValue } = props;
  return (
    <select
      aria-label={label}
      class={value ? "is-set" : ""}
      value={value}
      onChange={(event) => onValue(event.currentTarget.value)}
    >
      {choices.map(([choice, text]) => (
        <option key={choice} value={choice}>
          {text}
        </option>
      ))}
    </select>
  );
}

export function DateFilter({ label, value = "", onValue }: FilterProps) {
  return (
    <label class="date-filter">
      {label}
      <input type="date" value={value} onChange={(event) => onValue(event.currentTarget.value)} />
    </label>
  );
}

/** The age of a timestamp in its largest unit, with the local time as a tooltip. */
export function Age({ at, now, suffix = "" }: { at: string; now: number; suffix?: string }) {
  const ms = now - Date.parse(at);
  return (
    <time dateTime={at} title={new Date(at).toLocaleString()}>
      {ms < 10_000 ? "just now" : span(ms).split(" ", 2).join(" ") + suffix}
    </time>
  );
}

export function ShowMore({ onClick }: { onClick: (() => void) | undefined }) {
  if (!onClick) return null;
  return (
    <div class="list-end">
      <button type="button" onClick={onClick}>
        Show more
      </button>
    </div>
  );
}
