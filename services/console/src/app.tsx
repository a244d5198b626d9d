// The application shell: navigation, session and routing.

import "./styles/shell.css";
import "./styles/lists.css";
import "./styles/inbox.css";
import "./styles/pages.css";
import { useEffect, useLayoutEffect, useState } from "preact/hooks";
import { Route, Router } from "preact-iso";
import { Navigation } from "./components/navigation";
import { EmptyState } from "./components/page";
import { onSignedOut } from "./lib/api";
import { forgetSummaries } from "./lib/input-summaries";
import { setRevealing } from "./lib/reveal";
import { Routing } from "./lib/router";
import { takeLinkToken } from "./lib/session";
import { Conversation } from "./pages/conversation";
import { Conversations } from "./pages/conversations";
import { Events } from "./pages/events";
import { Inbox } from "./pages/inbox";
import { Report } from "./pages/report";
import { Schedules } from "./pages/schedules";
import { SignIn } from "./pages/sign-in";
import { Submit } from "./pages/submit";
import { Task } from "./pages/task";
import { Tasks } from "./pages/tasks";
import { Workers } from "./pages/workers";

export function App() {
  const [linkToken, setLinkToken] = useState(takeLinkToken);
  const [signedOut, setSignedOut] = useState(linkToken !== undefined);
  const [isRevealed, setRevealed] = useState(false);
  const onReveal = (isOn: boolean) => {
    setRevealing(isOn);
    setRevealed(isOn);
  };
  const onSignOut = () => {
    onReveal(false);
    forgetSummaries();
    setSignedOut(true);
  };
  useEffect(() => onSignedOut(onSignOut), []);
  // Opening a link in a tab that already shows the console does not reload the page.
  useLayoutEffect(() => {
    addEventListener("hashchange", () => {
      const token = takeLinkToken();
      if (token === undefined) return;
      setLinkToken(token);
      onSignOut();
    });
  }, []);
  const onSignedIn = () => {
    setLinkToken(undefined);
    setSignedOut(false);
  };
  if (signedOut) {
    return (
      <main>
        <SignIn key={linkToken} {...{ linkToken, onSignedIn }} />
      </main>
    );
  }
  // The server lists the same paths: services/api/src/routes/admin/console.rs.
  return (
    <Routing>
      <a class="skip" href="#main">
        Skip to content
      </a>
      <Navigation {...{ isRevealed, onReveal, onSignOut }} />
      {/* A new key discards everything that the page has read. */}
      <main id="main" key={String(isRevealed)}>
        <Router>
          <Route path="/" component={Tasks} />
          <Route path="/tasks/report" component={Report} />
          <Route path="/tasks/schedules" component={Schedules} />
          <Route path="/tasks/events" component={Events} />
          <Route path="/tasks/conversations" component={Conversations} />
          <Route path="/tasks/conversations/:name" component={Conversation} />
          <Route path="/tasks/:id" component={Task} />
          <Route path="/inbox" component={Inbox} />
          <Route path="/workers" component={Workers} />
          <Route path="/submit" component={Submit} />
          <Route default component={NotFound} />
        </Router>
      </main>
    </Routing>
  );
}

function NotFound() {
  return (
    <EmptyState glyph="search" title="Page not found">
      <a href="/">Go to the task list</a>
    </EmptyState>
  );
}
