// The page of an approval link. It uses only the token in the URL's fragment, never a session.

import { useEffect, useLayoutEffect, useMemo, useState } from "preact/hooks";
import { ScopedClient } from "../../../../shared/sdks/typescript/src/browser/client";
import { ScopeError } from "../../../../shared/sdks/typescript/src/browser/http";
import type { OpenRequest, ScopeAnswer } from "../../../../shared/sdks/typescript/src/browser/wire";
import { AnswerData, Card, initialData, RELATED_EFFECT_NOTE, record } from "../components/hold";
import { Brand } from "../components/navigation";
import { EmptyState, Loading } from "../components/page";
import { Failure, useChange, useTitle } from "../components/parts";
import { BASE } from "../lib/base";
import { fetchFromApi } from "../lib/reveal";
import { minute, parseJson, sentence } from "../lib/text";
import "../styles/approve.css";

const DONE = "You can close this page.";
const OUTCOMES = {
  approve: ["check", "Your approval was recorded", DONE],
  reject: ["check", "Your rejection was recorded", DONE],
  respond: ["check", "Your response was recorded", DONE],
  modify: ["check", "Your change was recorded", DONE],
  closed: ["inbox", "This request is no longer open", "It was answered, changed or cancelled."],
  expired: ["schedules", "This link has expired or is not valid", "Ask its sender for a new one."],
} as const;

type Outcome = keyof typeof OUTCOMES;

/** Returns the outcome that an error stands for, and throws any other error. */
function outcomeOf(error: unknown): Outcome {
  if (!(error instanceof ScopeError)) throw error;
  if (error.status === 401) return "expired";
  if (error.status === 404 || error.status === 409) return "closed";
  if (!error.isTransient) throw error;
  throw new Error("Cannot reach the server. Check your connection and try again.");
}

export function Approve() {
  useTitle("Review a request");
  const [hash, setHash] = useState(location.hash);
  // Opening another link in this tab does not reload the page.
  useLayoutEffect(() => addEventListener("hashchange", () => setHash(location.hash)), []);
  return (
    <main class="approve-page">
      <Brand />
      <Link key={hash} token={hash.slice(1)} />
    </main>
  );
}

function Link({ token }: { token: string }) {
  const client = useMemo(() => new ScopedClient({ url: BASE, token, fetch: fetchFromApi }), []);
  const [view, setView] = useState<Outcome | { request: OpenRequest; user: string }>();
  const { error, run } = useChange();
  const read = async () => {
    if (!/^[\w.-]+$/.test(token)) return "expired";
    const { requests, user } = await client.read();
    return requests[0] ? { request: requests[0], user } : "closed";
  };
  useEffect(() => void run(() => read().catch(outcomeOf).then(setView)), []);
  if (!view) return error ? <Failure error={error} /> : <Loading />;
  if (typeof view === "object") return <Request {...view} client={client} onOutcome={setView} />;
  const [glyph, title, text] = OUTCOMES[view];
  return (
    <div role="status">
      <EmptyState {...{ glyph, title }}>{text}</EmptyState>
    </div>
  );
}

interface RequestProps {
  client: ScopedClient;
  request: OpenRequest;
  user: string;
  onOutcome: (outcome: Outcome) => void;
}

function Request(props: RequestProps) {
  const { request, user } = props;
  const { asked, reason, quorum, approvals, expires_at: expiry } = request;
  const [chosen, setChosen] = useState<ScopeAnswer>();
  const hasDiffs = "workspace" in record(record(asked.card).artifacts);
  const repeat =
    "An earlier run has already done this. Approving does not repeat it, and rejecting does not undo it.";
  const facts = {
    "File changes": hasDiffs ? "Not shown here. Review them in the console." : undefined,
    "Already sent": request.is_repeated ? repeat : undefined,
    "Possibly sent": request.has_related_effect ? RELATED_EFFECT_NOTE : undefined,
    Approvals: quorum > 1 ? `${approvals} of ${quorum}` : undefined,
    Expires: expiry && minute(expiry),
  };
  return (
    <section class="hold" aria-label="Request">
      <h1>{reason === "input" ? "Input needed" : "Approval needed"}</h1>
      <Card {...{ asked, reason, facts }} />
      {chosen ? (
        <Answer {...props} answer={chosen} onCancel={() => setChosen(undefined)} />
      ) : (
        <div class="buttons">
          {request.answers.map((answer, index) => (
            <button
              type="button"
              key={answer}
              class={index === 0 ? "primary" : ""}
              onClick={() => setChosen(answer)}
            >
              {sentence(answer)}
            </button>
          ))}
        </div>
      )}
      <p class="quiet">You are answering as {user.replace(/^user:/, "")}.</p>
    </section>
  );
}

type AnswerProps = RequestProps & { answer: ScopeAnswer; onCancel: () => void };

function Answer({ client, request, answer, onOutcome, onCancel }: AnswerProps) {
  const asked = request.asked.input;
  const [text, setText] = useState(initialData(answer, asked));
  const [note, setNote] = useState("");
  const { busy, error, run } = useChange();
  const send = async () => {
    // A form whose fields are all optional can stay empty.
    const hasInput = answer === "respond" || answer === "modify";
    const input = hasInput ? parseJson(text || "{}") : undefined;
    const sent = client.answer(request.id, answer, { input, note: note || undefined });
    onOutcome(await sent.then(() => answer, outcomeOf));
  };
  const submit = (event: Event) => {
    event.preventDefault();
    void run(send);
  };
  return (
    <form class="answer" onSubmit={submit}>
      <AnswerData {...{ answer, asked, text }} onText={setText} />
      <label>
        Note (optional)
        <input value={note} onInput={(event) => setNote(event.currentTarget.value)} />
      </label>
      <Failure error={error} />
      <div class="buttons">
        <button type="submit" class="primary" disabled={busy}>
          Confirm: {answer}
        </button>
        <button type="button" disabled={busy} onClick={onCancel}>
          Back
        </button>
      </div>
    </form>
  );
}
