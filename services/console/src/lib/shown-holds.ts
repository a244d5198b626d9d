// Binds a card to the request that it first showed, so that an answer is for what its sender saw.

import { useRef, useState } from "preact/hooks";
import { client, entriesOf, type Schemas, unwrap } from "./api";

/** A hold, with its request if it asks for an approval or for input. */
export interface Held {
  task: string;
  hold: Schemas["HoldView"];
  question?: Schemas["Question"] | null | undefined;
  /** The exception that caused the hold. */
  error?: Schemas["ErrorDetails"] | null | undefined;
}

/** The content of a card, compared with the server's current holds. */
export interface Shown<T extends Held = Held> {
  item: T;
  hasEnded: boolean;
  /** The hold that has replaced it. It is displayed only on request. */
  successor?: T | undefined;
}

/** Returns the digest with which the server refuses an answer to anything else. */
export function digestOf({ hold, question }: Held): string | null {
  return question?.digest ?? hold.digest ?? null;
}

/** Is equal for the successive requests of one step. A parent shows those of its child tasks. */
export function cardKey({ task, hold, question }: Held): string {
  const { step, reason, effect } = hold;
  return JSON.stringify([task, step, reason, effect?.name, question?.task, question?.step]);
}

/** Identifies one request. An uncertain effect of an ended task has a key instead of a digest. */
export function requestKey(item: Held): string {
  return `${cardKey(item)} ${digestOf(item) ?? item.hold.effect?.key}`;
}

export function compare<T extends Held>(item: T, live: T[], keyOf: (it: T) => string): Shown<T> {
  const current = live.find((it) => keyOf(it) === keyOf(item));
  return current && requestKey(current) === requestKey(item)
    ? { item: current, hasEnded: false }
    : { item, hasEnded: true, successor: current };
}

/** Tracks the requests that this user has answered or dismissed, whose end needs no notice. */
export function useDismissed() {
  const [keys, setKeys] = useState<ReadonlySet<string>>(new Set());
  // A request that stays open after a vote needs a notice again.
  const keyOf = (item: Held) => `${requestKey(item)} ${item.question?.approved_by?.length ?? 0}`;
  return {
    isDismissed: ({ item, hasEnded }: Shown) => hasEnded && keys.has(keyOf(item)),
    dismiss: (item: Held) => setKeys((known) => new Set(known).add(keyOf(item))),
  };
}

/**
 * Returns the cards for up to `limit` open holds. Only the user can remove, replace or move a card
 * that is at or above a request or the open form. The cards below those follow the server.
 */
export function useCards(live: Held[], formCard: string | undefined, limit: number) {
  const items = useRef<Held[]>([]);
  const [, setReviewed] = useState<Held>();
  const { isDismissed, dismiss } = useDismissed();
  const earlier = items.current
    .map((item) => compare(item, live, cardKey))
    .filter((card) => !isDismissed(card));
  const last = earlier.findLastIndex(({ item }) => item.question || cardKey(item) === formCard);
  const fixed = earlier.slice(0, last + 1);
  const others = live.filter((it) => !fixed.some(({ item }) => cardKey(item) === cardKey(it)));
  const room = Math.max(limit - (live.length - others.length), 0);
  const cards = [...fixed, ...others.slice(0, room).map((item) => ({ item, hasEnded: false }))];
  items.current = cards.map(({ item }) => item);
  const review = (successor: Held) => {
    items.current = items.current.map((it) =>
      cardKey(it) === cardKey(successor) ? successor : it,
    );
    setReviewed(successor);
  };
  return { cards: cards as Shown[], hidden: Math.max(others.length - room, 0), dismiss, review };
}

export interface GivenAnswer {
  actor: string;
  answer: string;
}

const EVENTS_PER_PAGE = 200;
/** Allows 20,000 events. A longer history is not worth reading for a name. */
const PAGES_FACTOR = 5;

/** Returns the answer that ended a hold, or null if there is none or the user cannot read it. */
export async function readAnswer({ task, hold, question }: Held): Promise<GivenAnswer | null> {
  const { step, since } = question ?? hold;
  const readPage = async ({ cursor }: { cursor?: string }) => {
    const query = { limit: EVENTS_PER_PAGE, ...(cursor && { after: cursor }) };
    const params = { path: { id: question?.task ?? task }, query };
    const call = client.GET("/v1/tasks/{id}/events", { params });
    const { events, next } = (await unwrap(call)) as Schemas["EventPage"];
    const entries = events
      .filter((it) => it.type === "hold_answered" && (it.step ?? null) === (step ?? null))
      .filter(({ at }) => Date.parse(at) >= Date.parse(since))
      .map(({ actor, data }) => ({ ...(data as { answer: string; reason: string }), actor }))
      .filter(({ reason }) => reason === hold.reason);
    return { entries, next: events.length === EVENTS_PER_PAGE ? next : undefined };
  };
  const found = await entriesOf(Infinity, readPage, PAGES_FACTOR).catch(() => undefined);
  const last = found?.more ? undefined : found?.entries.at(-1);
  // A vote that the card already counted did not end the request.
  const isCounted = last && last.answer !== "reject" && question?.approved_by?.includes(last.actor);
  return last && !isCounted ? last : null;
}
