// The page of an approval link. It uses only the token in the URL's fragment, never a session.

import { useLayoutEffect, useMemo, useRef, useState } from "preact/hooks";
import { ScopedClient } from "../../../../shared/sdks/typescript/src/browser/client";
import { ScopeError } from "../../../../shared/sdks/typescript/src/browser/http";
import type { OpenRequest, ScopeAnswer } from "../../../../shared/sdks/typescript/src/browser/wire";
import { AnswerData, initialData } from "../components/answer";
import { EndedNotice } from "../components/hold-ended";
import { Brand } from "../components/navigation";
import { EmptyState, Loading } from "../components/page";
import { Failure, useChange, useTitle } from "../components/parts";
import { Card, RELATED_EFFECT_NOTE, record } from "../components/request-card";
import { BASE } from "../lib/base";
import { useLive } from "../lib/live";
import { fetchFromApi } from "../lib/reveal";
import { minute, parseJson, sentence } from "../lib/text";
import "../styles/approve.css";

/** How often the page checks that its request is still open. */
const POLL_MS = 3000;

const UNREACHABLE = new Error("Cannot reach the server. Check your connection and try again.");
const DONE = "You can close this page.";
const OUTCOMES = {
  approve: ["check", "Your approval was recorded", DONE],
  reject: ["check", "Your rejection was recorded", DONE],
  respond: ["check", "Your response was recorded", DONE],
  modify: ["check", "Your change was recorded", DONE],
  closed: [
    "inbox",
    "This request is no longer open",
    "It was already answered, changed or cancelled. A changed request needs a new link.",
  ],
  expired: ["schedules", "This link has expired or is not valid", "Ask its sender for a new one."],
} as const;

type Ending = "closed" | "expired";

/** Returns the outcome that an error stands for, and throws any other error. */
function outcomeOf(error: unknown): Ending {
  if (!(error instanceof ScopeError)) throw error;
  if (error.status === 401) return "expired";
  if (error.status === 404 || error.status === 409) return "closed";
  throw error.isTransient ? UNREACHABLE : error;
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
  const [answered, setAnswered] = useState<ScopeAnswer>();
  const read = async (): Promise<Open | Ending> => {
    if (!/^[\w.-]+$/.test(token)) return "expired";
    const { requests, user } = await client.read();
    return requests[0] ? { request: requests[0], user } : "closed";
  };
  const { value, error, reload } = useLive(
    token,
    () => read().catch(outcomeOf),
    POLL_MS,
    (found) => (typeof found === "object" ? POLL_MS : undefined),
  );
  // A link names one request, which can end but never become another.
  const shown = useRef<Open>(undefined);
  if (typeof value === "object") shown.current = value;
  const ending = typeof value === "string" ? value : undefined;
  if (shown.current && !answered) {
    const events = { onAnswered: setAnswered, onRefused: reload };
    return <Request {...shown.current} {...{ client, ending }} {...events} />;
  }
  const outcome = answered ?? ending;
  if (!outcome) return error ? <Failure error={error} /> : <Loading />;
  const [glyph, title, text] = OUTCOMES[outcome];
  return (
    <div role="status">
      <EmptyState {...{ glyph, title }}>{text}</EmptyState>
    </div>
  );
}

interface Open {
  request: OpenRequest;
  user: string;
}

interface RequestProps extends Open {
  client: ScopedClient;
  ending: Ending | undefined;
  onAnswered: (answer: ScopeAnswer) => void;
  onRefused: () => void;
}

function Ended({ ending }: { ending: Ending }) {
  const [, title, detail] = OUTCOMES[ending];
  return <EndedNotice title={`${title}.`} detail={detail} />;
}

function Request(props: RequestProps) {
  const { request, user, ending } = props;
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
    <section class={ending ? "hold has-ended" : "hold"} aria-label="Request">
      <h1>{ending ? "Closed" : reason === "input" ? "Input needed" : "Approval needed"}</h1>
      <Card {...{ asked, reason, facts }} />
      {chosen && <Answer {...props} answer={chosen} onCancel={() => setChosen(undefined)} />}
      {!chosen && ending && <Ended ending={ending} />}
      {!chosen && !ending && (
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
      {!ending && <p class="quiet">You are answering as {user.replace(/^user:/, "")}.</p>}
    </section>
  );
}

type AnswerProps = RequestProps & { answer: ScopeAnswer; onCancel: () => void };

function Answer({ client, request, answer, ending, onAnswered, onRefused, onCancel }: AnswerProps) {
  const asked = request.asked.input;
  const [text, setText] = useState(initialData(answer, asked));
  const [note, setNote] = useState("");
  const { busy, error, run } = useChange();
  const send = async () => {
    // A form whose fields are all optional can stay empty.
    const hasInput = answer === "respond" || answer === "modify";
    const input = hasInput ? parseJson(text || "{}") : undefined;
    await client.answer(request.id, answer, { input, note: note || undefined }).catch((cause) => {
      throw cause instanceof ScopeError && cause.isTransient ? UNREACHABLE : cause;
    });
    onAnswered(answer);
  };
  const submit = async (event: Event) => {
    event.preventDefault();
    if (!ending && !busy && !(await run(send))) onRefused();
  };
  return (
    <form class="answer" onSubmit={submit}>
      <AnswerData
        {...{ answer, asked, text }}
        onText={setText}
        error={ending ? undefined : error}
      />
      <label>
        Note (optional)
        <input value={note} onInput={(event) => setNote(event.currentTarget.value)} />
      </label>
      {ending && !busy ? (
        <Ended ending={ending} />
      ) : (
        <div class="buttons">
          <button type="submit" class="primary" disabled={busy}>
            Confirm: {answer}
          </button>
          <button type="button" disabled={busy} onClick={onCancel}>
            Back
          </button>
        </div>
      )}
    </form>
  );
}
