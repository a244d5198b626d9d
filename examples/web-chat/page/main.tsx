import { type UIMessage, useChat } from "@ai-sdk/react";
import { StrictMode, useEffect, useState, useSyncExternalStore } from "react";
import { createRoot } from "react-dom/client";
import {
  type OpenRequest,
  type ReplyMetadata,
  ScopedClient,
  StandfastChatTransport,
} from "standfast/browser";
import "./style.css";

type Message = UIMessage<ReplyMetadata>;

const TENANTS: Record<string, string> = { acme: "Acme", globex: "Globex" };
const SUGGESTIONS = ["How do returns work?", "My order arrived broken"];
const tenant = new URLSearchParams(location.search).get("tenant") ?? "acme";

async function api(path: string, method = "GET") {
  const response = await fetch(`/api/${path}`, { method });
  if (!response.ok) throw new Error(`the back end responded with ${response.status}`);
  return response.json();
}

const client = new ScopedClient<{ refunded_cents: number }>({
  url: (await api("config")).url,
  token: async () => (await api(`${tenant}/token`, "POST")).token,
});
const transport = new StandfastChatTransport(client);

const dollars = (cents: number) => `$${(cents / 100).toFixed(2)}`;

function Chat() {
  const { messages, sendMessage, stop, status, error, setMessages, resumeStream } =
    useChat<Message>({ transport });
  useEffect(() => transport.attach(setMessages, resumeStream), [setMessages, resumeStream]);
  const { values, requests, ...scope } = useSyncExternalStore(client.subscribe, client.getSnapshot);
  const isLive = scope.connection === "live";
  const isBusy = status === "submitted" || status === "streaming";
  const problem =
    scope.status.state === "blocked" ? "This reply is delayed." : (scope.error ?? error)?.message;

  return (
    <main data-tenant={tenant}>
      <header>
        <span className="logo" aria-hidden>
          {TENANTS[tenant]?.[0]}
        </span>
        <div>
          <h1>{TENANTS[tenant]} support</h1>
          <small>{isLive ? "Online" : "Connecting…"}</small>
        </div>
        {!!values.refunded_cents && <output>Refunded {dollars(values.refunded_cents)}</output>}
      </header>
      <div className="scroller">
        <div role="log">
          {isLive && messages.length === 0 && <h2>How can we help?</h2>}
          {messages.map((message) => (
            <Bubbles key={message.id} message={message} />
          ))}
          {requests.map((request) => (
            <Approval key={request.id} request={request} />
          ))}
          {status === "submitted" && requests.length === 0 && <small>Thinking…</small>}
          {problem && <p role="alert">{problem}</p>}
        </div>
      </div>
      <div className="buttons suggestions">
        {SUGGESTIONS.map((text) => (
          <button type="button" key={text} disabled={isBusy} onClick={() => sendMessage({ text })}>
            {text}
          </button>
        ))}
      </div>
      <form action={(form) => void sendMessage({ text: String(form.get("text")) })}>
        <input name="text" aria-label="Message" placeholder="Message" autoComplete="off" required />
        {isBusy && (
          <button type="button" onClick={stop}>
            Stop
          </button>
        )}
        <button type="submit" className="primary">
          Send
        </button>
      </form>
    </main>
  );
}

function Bubbles({ message: { role, parts, metadata } }: { message: Message }) {
  const texts = parts.flatMap((part) => (part.type === "text" ? [part.text] : []));
  return (
    <>
      {texts.length > 0 && <p className={`bubble ${role}`}>{texts.join("\n\n")}</p>}
      {metadata?.state === "cancelled" && <small>Stopped</small>}
    </>
  );
}

function Approval({ request }: { request: OpenRequest }) {
  const { order, cents } = request.asked.input as { order: string; cents: number };
  const [error, setError] = useState<Error>();
  const answer = (it: "approve" | "reject") => client.answer(request.id, it).catch(setError);
  return (
    <section aria-label="Refund">
      <small>Refund for order {order}</small>
      <strong>{dollars(cents)}</strong>
      <div className="buttons">
        <button type="button" className="primary" onClick={() => answer("approve")}>
          Approve
        </button>
        <button type="button" onClick={() => answer("reject")}>
          Reject
        </button>
      </div>
      {error && <p role="alert">{error.message}</p>}
    </section>
  );
}

createRoot(document.getElementById("root") as HTMLElement).render(
  <StrictMode>
    <nav aria-label="Tenants">
      {Object.entries(TENANTS).map(([id, name]) => (
        <a key={id} href={`?tenant=${id}`} aria-current={id === tenant}>
          {name}
        </a>
      ))}
    </nav>
    <Chat />
  </StrictMode>,
);
