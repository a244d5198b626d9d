// Parses the unified diffs of a workspace.

export interface DiffLine {
  kind: "added" | "removed" | "context" | "note";
  text: string;
  /** The line number in the new file, or in the old one for a removed line. */
  number?: number;
}

export interface DiffFile {
  /** Empty for the summary and notes outside any patch. */
  path: string;
  lines: DiffLine[];
}

const KINDS: Record<string, DiffLine["kind"]> = { "+": "added", "-": "removed", " ": "context" };

/** Splits a diff by file. Only redundant headers are dropped, because approvers rely on it. */
export function parseDiff(diff: string): DiffFile[] {
  let file: DiffFile = { path: "", lines: [] };
  const files = [file];
  let numbers: { old: number; new: number } | undefined;
  const start = (path: string) => {
    file = { path, lines: [] };
    files.push(file);
    numbers = undefined;
  };
  for (const text of diff.replace(/\n$/, "").split("\n")) {
    const kind = KINDS[text.charAt(0)];
    const hunk = /^@@ -(\d+)\S* \+(\d+)/.exec(text);
    if (numbers && kind) {
      const number = kind === "removed" ? numbers.old : numbers.new;
      file.lines.push({ kind, text, number });
      if (kind !== "added") numbers.old++;
      if (kind !== "removed") numbers.new++;
    } else if (text.startsWith("diff --git ")) {
      start(/^diff --git a\/(.*) b\/\1$/.exec(text)?.[1] ?? text.slice("diff --git ".length));
    } else if (!/^(---|\+\+\+) /.test(text)) {
      if (hunk) numbers = { old: Number(hunk[1]), new: Number(hunk[2]) };
      if (text.startsWith("# ") && file.path) start("");
      file.lines.push({ kind: "note", text: text.replace(/^# /, "") });
    }
  }
  return files.filter(({ path, lines }) => path || lines.length > 0);
}
