// The keyboard shortcuts of the inbox.

import { useLayoutEffect, useRef } from "preact/hooks";
import type { InboxItem } from "./inbox";
import { sentence } from "./text";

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

/** Returns the labels of an item's answers, by key. */
export function answerKeys(item: InboxItem | undefined): Map<string, string> {
  const keys = new Map<string, string>();
  for (const { answer } of item?.hold.answers ?? []) {
    const key = ANSWER_KEYS[answer];
    if (key && !keys.has(key)) keys.set(key, sentence(answer));
  }
  return keys;
}

/** Opens the confirmation form of an answer and focuses it. A shortcut alone changes nothing. */
export function openAnswer(detail: HTMLElement | null, label: string): void {
  const buttons = [...(detail?.querySelectorAll("button") ?? [])];
  buttons.find((button) => button.textContent?.trim() === label)?.click();
  requestAnimationFrame(() => {
    const fields = "form :is(textarea, select, input:not([type=checkbox]))";
    detail?.querySelector<HTMLElement>(fields)?.focus();
  });
}

/** Runs the action of a pressed key. Only Escape works in a field, and none does in a dialog. */
export function useKeys(actions: Record<string, (() => void) | undefined>): void {
  const latest = useRef(actions);
  latest.current = actions;
  // An ordinary effect runs after the paint, and would miss a key that is pressed before that.
  useLayoutEffect(() => {
    const handle = (event: KeyboardEvent) => {
      const target = event.target as Element;
      const action = latest.current[event.key];
      if (!action || event.ctrlKey || event.metaKey || event.altKey) return;
      if (target.closest("dialog")) return;
      if (event.key !== "Escape" && target.closest("input, textarea, select")) return;
      // In the detail, arrows scroll.
      if (event.key.startsWith("Arrow") && target.closest("article")) return;
      event.preventDefault();
      action();
    };
    document.addEventListener("keydown", handle);
    return () => document.removeEventListener("keydown", handle);
  }, []);
}
