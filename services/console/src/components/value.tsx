// Displays inputs and outputs: strings as text, and everything else as highlighted JSON.

import type { ComponentChildren } from "preact";
import { useEffect, useMemo, useState } from "preact/hooks";
import { json } from "../lib/text";
import { Icon } from "./icon";
import "../styles/code.css";

/** Longer values are truncated until the user asks for the rest. */
const SHOWN_CHARS_MAX = 100_000;
const HIGHLIGHTED_CHARS_MAX = 20_000;
const TOKEN = /("(?:[^"\\]|\\.)*":?|-?\d[\d.eE+-]*|true|false|null)/;

interface ValueProps {
  value: unknown;
  prefix?: string;
  /** Quotes strings and never truncates, for a value that is being approved. */
  isExact?: boolean;
}

export function Value({ value, prefix, isExact = false }: ValueProps) {
  const [isWhole, setWhole] = useState(isExact);
  const isText = typeof value === "string" && value !== "" && !isExact;
  const text = useMemo(() => (isText ? value : json(value ?? null)), [value, isText]);
  const shown = isWhole ? text : text.slice(0, SHOWN_CHARS_MAX);
  const isPlain = isText || text.length > HIGHLIGHTED_CHARS_MAX;
  return (
    <Code text={text}>
      {prefix && <strong>{prefix}</strong>}
      {isPlain ? shown : shown.split(TOKEN).map(highlighted)}
      {shown.length < text.length && (
        <button type="button" onClick={() => setWhole(true)}>
          Show all
        </button>
      )}
    </Code>
  );
}

/** Odd indexes are the tokens. */
function highlighted(token: string, index: number) {
  if (index % 2 === 0) return token;
  if (token.endsWith(":")) return <span class="json-key">{token}</span>;
  if (!token.startsWith('"')) return <span class="json-literal">{token}</span>;
  // An escaped line break also breaks the line, but the text stays valid JSON.
  const pieces = token.split(/(\\.)/);
  return (
    <span class="json-string">
      {pieces.map((piece) => (piece === "\\n" ? <span class="json-break">{piece}</span> : piece))}
    </span>
  );
}

/** A block of preformatted content, with a button that copies `text`. */
export function Code({ text, children }: { text: string; children: ComponentChildren }) {
  return (
    <div class="code">
      {/* biome-ignore lint/a11y/noNoninteractiveTabindex: a region that scrolls needs the keyboard */}
      <pre tabIndex={0}>{children}</pre>
      <CopyButton text={text} label="Copy" />
    </div>
  );
}

export function CopyButton({ text, label }: { text: string; label: string }) {
  const [isCopied, setCopied] = useState(false);
  useEffect(() => {
    const timer = isCopied ? setTimeout(() => setCopied(false), 1500) : undefined;
    return () => clearTimeout(timer);
  }, [isCopied]);
  // The clipboard requires HTTPS or a loopback host.
  if (!navigator.clipboard) return null;
  const copy = () => navigator.clipboard.writeText(text).then(() => setCopied(true));
  return (
    <button type="button" class="ghost" aria-label={label} title={label} onClick={copy}>
      <Icon name={isCopied ? "check" : "copy"} />
    </button>
  );
}
