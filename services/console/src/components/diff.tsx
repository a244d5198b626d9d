// A workspace diff, by file.

import { useMemo } from "preact/hooks";
import { type DiffFile, parseDiff } from "../lib/task/diff";
import "../styles/code.css";

/** `by` names the step that made the changes. */
export function Diff({ text, by }: { text: string; by?: string }) {
  const files = useMemo(() => parseDiff(text), [text]);
  return (
    <div class="diff">
      {files.map((file, index) =>
        file.path ? (
          <File key={index} file={file} />
        ) : (
          <p key={index}>
            {by && index === 0 && <strong>Changes by {by}: </strong>}
            {file.lines.map((line) => line.text).join("\n")}
          </p>
        ),
      )}
    </div>
  );
}

function File({ file: { path, lines } }: { file: DiffFile }) {
  const count = (wanted: string) => lines.filter(({ kind }) => kind === wanted).length;
  return (
    <details open>
      <summary>
        <code>{path}</code> <span class="plus">+{count("added")}</span>{" "}
        <span class="minus">−{count("removed")}</span>
      </summary>
      {lines.map(({ kind, text, number }, index) => (
        <code key={index} class={`line ${kind}`} data-number={number}>
          {text}
        </code>
      ))}
    </details>
  );
}
