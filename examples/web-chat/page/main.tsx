import { type UIMessage, useChat } from "@ai-sdk/react";
import { StrictMode, useEffect, useState, useSyncExternalStore } from "react";
import { createRoot } from "react-dom/client";
import {
  type ReplyMetadata,
  ScopedClient,
  StandfastChatTransport,
} from "standfast/browser";
import { Approvals, dollars } from "./approvals";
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

function Chat() {
  const { messages, sendMessage, stop, status, error, setMessages, resumeStream } =
    useChat<Message>({ transport });
  useEffect(() => transport.attach(setMessages, resumeStream), [setMessages, resumeStream]);
  const { values, requests, ...scope } = useSyncExternalStore(client.subscribe, client.getSnapshot);
  // Sending a message clears the card of an earlier request.
  const [sent, setSent] = useState(0);
  const send = (text: string) => {
    if (requests.length === 0) setSent(sent + 1);
    void sendMessage({ text });
  };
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
          <Approvals key={sent} client={client} requests={requests} />
          {status === "submitted" && requests.length === 0 && <small>Thinking…</small>}
          {problem && <p role="alert">{problem}</p>}
        </div>
      </div>
      <div className="buttons suggestions">
        {SUGGESTIONS.map((text) => (
          <button type="button" key={text} disabled={isBusy} onClick={() => send(text)}>
            {text}
          </button>
        ))}
      </div>
      <form action={(form) => send(String(form.get("text")))}>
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
