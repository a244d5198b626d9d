// A step's attempts, and the log of one of them.

import { useEffect, useLayoutEffect, useRef, useState } from "preact/hooks";
import { client, unwrap } from "../../lib/api";
import { follow } from "../../lib/live";
import type { Cost, Span, Step } from "../../lib/task/history";
import { bytes, costs as costsIn, duration } from "../../lib/text";
import { Exception } from "../exception";
import { StateIcon } from "../icon";
import { Failure } from "../parts";

/** Longer logs are truncated from the start. */
const LOG_CHARS_MAX = 200_000;
const ATTEMPTS_AT_ONCE = 10;

interface AttemptsProps {
  step: Step;
  spans: Span[];
  now: number;
  costs: Map<number, Cost> | undefined;
  chosen: number;
  onChoose: (attempt: number) => void;
}

/** Lists attempts, newest first. Choosing one shows its error and log. */
export function Attempts({ step, spans, now, costs, chosen, onChoose }: AttemptsProps) {
  const [shown, setShown] = useState(ATTEMPTS_AT_ONCE);
  const attempts = spans.filter(({ attempt }) => attempt).reverse();
  const earlier =
    chosen === step.attempt ? undefined : attempts.find((one) => one.attempt === chosen);
  return (
    <>
      <ol class="attempts">
        {attempts.slice(0, shown).map(({ kind, from, to, attempt = 0, about, isRewound }) => {
          const { usd = 0, tokens = 0 } = costs?.get(attempt) ?? {};
          const figures = [duration((to ?? now) - from), ...costsIn({ usd, tokens })];
          return (
            <li key={attempt}>
              <StateIcon name={kind === "failed" ? "failed" : to ? "succeeded" : "running"} />
              <button
                type="button"
                aria-pressed={attempt === chosen}
                onClick={() => onChoose(attempt)}
              >
                Attempt {attempt}
              </button>
              <span class="name" title={about}>
                {about ?? (isRewound ? "Before a rewind" : "")}
              </span>
              <small>{figures.join(" · ")}</small>
            </li>
          );
        })}
      </ol>
      {attempts.length > shown && (
        <button type="button" onClick={() => setShown(shown * 4)}>
          Show earlier attempts
        </button>
      )}
      {earlier?.about && <Exception message={earlier.about} details={earlier.error} />}
    </>
  );
}

/** An attempt's log, as it is written. Hidden while it is empty. */
export function Log({ task, id, attempt }: { task: string; id: string; attempt: number }) {
  const [text, setText] = useState("");
  const [error, setError] = useState<Error>();
  const element = useRef<HTMLPreElement>(null);
  const isAtEnd = useRef(true);
  useEffect(() => {
    const over = new AbortController();
    let offset = 0;
    const read = async (signal: AbortSignal) => {
      const params = { path: { id: task, step: id }, query: { attempt, offset, wait_ms: 20_000 } };
      const page = await unwrap(client.GET("/v1/tasks/{id}/steps/{step}/log", { params, signal }));
      offset = page.next_offset;
      const gap = page.dropped_bytes ? `\n[${bytes(page.dropped_bytes)} dropped]\n` : "";
      setText((before) => (before + gap + page.text).slice(-LOG_CHARS_MAX));
      return !page.ended;
    };
    void follow(over.signal, read, setError);
    return () => over.abort();
  }, [task, id, attempt]);
  useLayoutEffect(() => {
    if (isAtEnd.current) element.current?.scrollTo(0, element.current.scrollHeight);
  }, [text]);
  const onScroll = ({ currentTarget: log }: { currentTarget: HTMLElement }) => {
    isAtEnd.current = log.scrollHeight - log.scrollTop - log.clientHeight < 8;
  };
  if (!text && !error) return null;
  return (
    <details class="section" open>
      <summary>Log{attempt > 1 && ` of attempt ${attempt}`}</summary>
      <Failure error={error} />
      {/* biome-ignore lint/a11y/noNoninteractiveTabindex: a region that scrolls needs the keyboard */}
      <pre class="log" ref={element} tabIndex={0} onScroll={onScroll}>
        {text}
      </pre>
    </details>
  );
}
