// The application shell: navigation, session and routing.

import { useContext, useEffect, useState } from "preact/hooks";
import { Route, Router, useLocation } from "preact-iso";
import { client, entriesOf, onSignedOut, type Schemas, unwrap } from "./lib/api";
import { useLive } from "./lib/live";
import { Routing } from "./lib/router";
import { Inbox, InboxContext } from "./pages/inbox";
import { REPORT, Report } from "./pages/report";
import { SCHEDULES, Schedules } from "./pages/schedules";
import { SignIn } from "./pages/sign-in";
import { Submit } from "./pages/submit";
import { Task } from "./pages/task";
import { Tasks } from "./pages/tasks";
import { Workers } from "./pages/workers";

/** The inbox page's item limit and poll interval. */
const INBOX_SHOWN = [100, 3000] as const;
/** The same for the navigation badge, which fetches less because items can be large. */
const INBOX_COUNTED = [20, 5000] as const;

export function App() {
  const [signedOut, setSignedOut] = useState(false);
  useEffect(() => onSignedOut(() => setSignedOut(true)), []);
  if (signedOut) {
    return (
      <main>
        <SignIn onSignedIn={() => setSignedOut(false)} />
      </main>
    );
  }
  return (
    <Routing>
      <Frame onSignOut={() => setSignedOut(true)} />
    </Routing>
  );
}

function Frame({ onSignOut }: { onSignOut: () => void }) {
  const [most, pauseMs] = useLocation().path === "/inbox" ? INBOX_SHOWN : INBOX_COUNTED;
  const inbox = useLive("inbox", () => readInbox(most), pauseMs);
  return (
    <InboxContext.Provider value={inbox}>
      <a class="skip" href="#main">
        Skip to content
      </a>
      <Navigation onSignOut={onSignOut} />
      <main id="main">
        <Router>
          <Route path="/" component={Tasks} />
          <Route path={REPORT} component={Report} />
          <Route path={SCHEDULES} component={Schedules} />
          <Route path="/tasks/:id" component={Task} />
          <Route path="/inbox" component={Inbox} />
          <Route path="/workers" component={Workers} />
          <Route path="/submit" component={Submit} />
          <Route default component={() => <p class="empty">Page not found.</p>} />
        </Router>
      </main>
    </InboxContext.Provider>
  );
}

function readInbox(most: number) {
  return entriesOf<Schemas["InboxItem"]>(most, async (cursor) => {
    const query = { limit: most, ...cursor };
    const page = await unwrap(client.GET("/v1/inbox", { params: { query } }));
    return { entries: page.items, next: page.next_cursor };
  });
}

function Navigation({ onSignOut }: { onSignOut: () => void }) {
  const inbox = useContext(InboxContext);
  const { path } = useLocation();
  const session = useLive("session", () => unwrap(client.GET("/v1/session")), 60_000);
  const waiting = inbox.value?.entries.length ?? 0;
  const pages = [
    { href: "/", name: "Tasks" },
    {
      href: "/inbox",
      name: waiting > 0 ? `Inbox (${waiting}${inbox.value?.more ? "+" : ""})` : "Inbox",
    },
    { href: "/workers", name: "Queues and workers" },
    { href: SCHEDULES, name: "Schedules" },
    { href: REPORT, name: "Report" },
    { href: "/submit", name: "Submit" },
  ];
  const signOut = async () => {
    await unwrap(client.DELETE("/v1/session"));
    onSignOut();
  };
  return (
    <nav aria-label="Pages">
      <strong>Standfast</strong>
      {pages.map(({ href, name }) => (
        <a key={href} href={href} aria-current={path === href ? "page" : undefined}>
          {name}
        </a>
      ))}
      <span class="who">{session.value?.principal}</span>
      {session.value?.by_token && (
        <button type="button" onClick={signOut}>
          Sign out
        </button>
      )}
    </nav>
  );
}
