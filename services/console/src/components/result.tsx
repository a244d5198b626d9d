// A task's result, and the details of a failure.

import type { Schemas } from "../lib/api";
import { json } from "../lib/text";

/** Longer results are truncated. */
const SHOWN_CHARS_MAX = 200_000;

export function Result({ result }: { result: Schemas["TaskResult"] | undefined }) {
  if (!result || result.status === "pending") return null;
  const { task, output = null, error } = result;
  const text = json(output);
  const failedTask = error?.task ?? task;
  return (
    <section aria-label="Result">
      <h2>{error ? "Error" : "Result"}</h2>
      {error?.step && (
        <p class="quiet">
          In step{" "}
          <a href={`/tasks/${failedTask}?step=${encodeURIComponent(error.step)}`}>{error.step}</a>
          {failedTask !== task && ` of child task ${failedTask}`}
        </p>
      )}
      {error ? (
        <Exception message={error.message} details={error} />
      ) : (
        <Scrolling text={text.slice(0, SHOWN_CHARS_MAX)} />
      )}
      {text.length > SHOWN_CHARS_MAX && (
        <a href={`/v1/tasks/${task}/result`}>Open the full result</a>
      )}
    </section>
  );
}

interface ExceptionProps {
  message: string;
  details: Schemas["ErrorDetails"] | null | undefined;
}

export function Exception({ message, details }: ExceptionProps) {
  const { type, cause, stack } = details ?? {};
  return (
    <>
      <pre class="failure">
        {type && !message.startsWith(type) && `${type}: `}
        {message}
        {cause && `\nCaused by: ${cause}`}
      </pre>
      {stack && (
        <details>
          <summary>Stack trace</summary>
          <Scrolling text={stack} />
        </details>
      )}
    </>
  );
}

function Scrolling({ text }: { text: string }) {
  // biome-ignore lint/a11y/noNoninteractiveTabindex: a region that scrolls needs the keyboard
  return <pre tabIndex={0}>{text}</pre>;
}
