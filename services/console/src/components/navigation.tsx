// The header of every page.

import { useLocation } from "preact-iso";
import { client, unwrap } from "../lib/api";
import { useInbox } from "../lib/inbox";
import { useSession } from "../lib/session";
import { Glyph } from "./glyph";
import { Failure, useChange } from "./parts";

/** The badge counts no further, because inbox items can be large. */
const BADGE_MAX = 20;
const PAGES = [
  { href: "/", name: "Tasks", glyph: "tasks" },
  { href: "/inbox", name: "Inbox", glyph: "inbox" },
  { href: "/tasks/conversations", name: "Conversations", glyph: "conversations" },
  { href: "/workers", name: "Workers", glyph: "workers" },
  { href: "/tasks/schedules", name: "Schedules", glyph: "schedules" },
  { href: "/tasks/events", name: "Events", glyph: "events" },
  { href: "/tasks/report", name: "Report", glyph: "report" },
] as const;

export function Brand() {
  return (
    <span class="brand">
      <img src="/console/icon.svg" alt="" width={22} height={22} />
      Standfast
    </span>
  );
}

interface NavigationProps {
  isRevealed: boolean;
  onReveal: (isOn: boolean) => void;
  onSignOut: () => void;
}

export function Navigation({ isRevealed, onReveal, onSignOut }: NavigationProps) {
  const { path } = useLocation();
  const session = useSession();
  const canReveal = session?.roles.some((role) => role === "admin" || role === "auditor");
  const { error, run } = useChange();
  const listed = PAGES.find(({ href }) => href === path || path.startsWith(`${href}/`));
  const current = listed?.href ?? (path.startsWith("/tasks/") ? "/" : path);
  const signOut = async () => {
    if (await run(() => unwrap(client.DELETE("/v1/session")))) onSignOut();
  };
  return (
    <header class="shell">
      <Brand />
      <nav aria-label="Pages">
        {PAGES.map(({ href, name, glyph }) => (
          <a key={href} href={href} aria-current={current === href ? "page" : undefined}>
            <Glyph name={glyph} />
            {name}
            {href === "/inbox" && <InboxBadge />}
          </a>
        ))}
      </nav>
      <div class="account">
        <Failure error={error} />
        <span class="principal">{session?.principal}</span>
        {(canReveal || isRevealed) && (
          <button
            type="button"
            role="switch"
            aria-checked={isRevealed}
            aria-label="Show sensitive values"
            title="Show sensitive values"
            onClick={() => onReveal(!isRevealed)}
          >
            <Glyph name={isRevealed ? "shown" : "hidden"} />
          </button>
        )}
        <button type="button" onClick={signOut}>
          Sign out
        </button>
        <a class="button" href="/submit">
          <Glyph name="plus" />
          New task
        </a>
      </div>
    </header>
  );
}

function InboxBadge() {
  const { value } = useInbox({}, BADGE_MAX);
  if (!value?.entries.length) return null;
  return <span class="inbox-count">{`${value.entries.length}${value.more ? "+" : ""}`}</span>;
}
