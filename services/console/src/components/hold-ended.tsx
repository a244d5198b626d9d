// The notice that takes the place of a card's buttons once its hold has ended or changed.

import type { ComponentChildren } from "preact";
import { type GivenAnswer, readAnswer, requestKey, type Shown } from "../lib/shown-holds";
import { useRead } from "../lib/task/reload";
import { words } from "../lib/text";

interface NoticeProps {
  title: string;
  detail?: string | undefined;
  children?: ComponentChildren;
}

/** Its button is at the far end, so that a click that was meant for an answer misses it. */
export function EndedNotice({ title, detail, children }: NoticeProps) {
  return (
    <div class="ended-notice">
      <p role="alert">
        <strong>{title}</strong> {detail}
      </p>
      {children}
    </div>
  );
}

export function HoldEnded({ shown, children }: { shown: Shown; children?: ComponentChildren }) {
  const { value } = useRead(requestKey(shown.item), () => readAnswer(shown.item));
  return <EndedNotice {...describe(shown, value)}>{children}</EndedNotice>;
}

function describe({ item, successor }: Shown, given: GivenAnswer | null | undefined): NoticeProps {
  const subject = item.question ? "This request" : "This hold";
  if (successor && (!given || given.answer === "modify")) {
    const detail = given ? `It was modified by ${given.actor}.` : undefined;
    return { title: `${subject} has changed.`, detail };
  }
  if (!given) return { title: `${subject} is no longer open.` };
  return { title: `Already answered by ${given.actor}: ${words(given.answer)}.` };
}
