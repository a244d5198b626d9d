// The inbox: holds that the signed-in user can answer, oldest first.

import { createContext } from "preact";
import { useContext } from "preact/hooks";
import { Hold } from "../components/hold";
import { Failure, useTitle } from "../components/parts";
import type { Entries, Schemas } from "../lib/api";
import type { Live } from "../lib/live";

/** Read once for the page and for its count in the navigation. */
export const InboxContext = createContext<Live<Entries<Schemas["InboxItem"]>>>({
  reload: () => {},
});

export function Inbox() {
  useTitle("Inbox");
  const { value, error, reload } = useContext(InboxContext);
  return (
    <>
      <h1>Inbox</h1>
      <Failure error={error} />
      {value?.entries.length === 0 && !value.more && <p class="empty">Your inbox is empty.</p>}
      {value?.entries.map(({ task, kind, goal, hold, question }) => (
        <article class="item" key={`${task} ${hold.step} ${hold.since}`}>
          <h2>
            <a href={`/tasks/${task}`}>{goal || kind}</a>
          </h2>
          <p class="quiet">
            {kind} · {task}
          </p>
          <Hold {...{ task, hold, question }} onAnswered={reload} />
        </article>
      ))}
      {value?.more && <p class="quiet">Answer these items to see more.</p>}
    </>
  );
}
