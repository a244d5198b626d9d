// The keyboard shortcuts of the inbox.

import { useLayoutEffect, useRef, useState } from "preact/hooks";
import type { InboxItem } from "./inbox";

/** The key of each answer. If two answers of a hold share a key, the first one has it. */
const ANSWER_KEYS: Record<string, string> = {
  approve: "a",
  grant: "a",
  reject: "x",
  modify: "e",
  respond: "e",
  retry: "r",
  skip: "s",
};

/** The keys that repeat while they are held. */
const MOVES = /^(j|k|ArrowDown|ArrowUp)$/;

/** Returns an item's answers, by key. */
export function answerKeys(item: InboxItem | undefined): Map<string, string> {
  const keys = new Map<string, string>();
  for (const { answer } of item?.hold.answers ?? []) {
    const key = ANSWER_KEYS[answer];
    if (key && !keys.has(key)) keys.set(key, answer);
  }
  return keys;
}

/**
 * Runs the action of a pressed key. Only Escape works in a field, and none does in a dialog.
 *
 * A character without an action is text that has missed its field, so it pauses all character
 * shortcuts. Escape, an arrow, a link or a button resumes them.
 */
export function useKeys(actions: Record<string, (() => void) | undefined>) {
  const [isPaused, setPaused] = useState(false);
  const latest = useRef({ actions, isPaused });
  latest.current = { actions, isPaused };
  // An ordinary effect runs after the paint, and would miss a key that is pressed before that.
  useLayoutEffect(() => {
    let shortcut: string | undefined;
    const onKey = (event: KeyboardEvent) => {
      const { key, repeat } = event;
      const target = event.target as Element;
      // A held shortcut neither runs again nor types into the form that it has opened.
      if (repeat && !MOVES.test(key)) return key === shortcut && event.preventDefault();
      shortcut = undefined;
      if (event.ctrlKey || event.metaKey || event.altKey || target.closest("dialog")) return;
      if (key !== "Escape" && target.closest("input, textarea, select")) return;
      // In the detail, arrows scroll.
      if (key.startsWith("Arrow") && target.closest("article")) return;
      const action = latest.current.actions[key];
      if (/^\S$/u.test(key) && (!action || latest.current.isPaused)) return setPaused(true);
      if (!action) return;
      event.preventDefault();
      shortcut = key;
      setPaused(false);
      action();
    };
    const onClick = ({ target }: Event) =>
      (target as Element).closest("a, button") && setPaused(false);
    const listening = new AbortController();
    document.addEventListener("keydown", onKey, { signal: listening.signal });
    document.addEventListener("click", onClick, { signal: listening.signal, capture: true });
    return () => listening.abort();
  }, []);
  return { isPaused, setPaused };
}
