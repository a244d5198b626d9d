// One conversation: its status, its messages with their turns, and its state.

import { useState } from "preact/hooks";
import { useLocation, useRoute } from "preact-iso";
import { Loading } from "../components/page";
import { ActionDialog, Failure, State, useTitle } from "../components/parts";
import { Fact, Spent } from "../components/task/header";
import { Exchange } from "../components/turn";
import { Value } from "../components/value";
import type { Action } from "../lib/actions";
import { client, unwrap } from "../lib/api";
import {
  type ConversationView,
  closeConversation,
  conversationLink,
  openTurn,
  paramsOf,
  stopTurn,
} from "../lib/conversations";
import { useLive } from "../lib/live";
import { POLL_MS } from "../lib/task/follow";
import { useRead } from "../lib/task/reload";
import { json, minute, second, sentence } from "../lib/text";
import "../styles/conversation.css";

/** Each turn on a page costs a request. */
const PAGE_MESSAGES = 20;
/** How many messages precede the running turn when the waiting ones would fill the page. */
const CONTEXT_MESSAGES = 3;

interface Props {
  conversation: ConversationView;
  onChange: () => void;
}

export function Conversation() {
  const { name = "" } = useRoute().params;
  const { key = "", owner, tab, from } = useLocation().query;
  const link = conversationLink({ name, key, owner });
  const params = paramsOf({ name, key, owner });
  const read = () => unwrap(client.GET("/v1/conversations/{name}", { params }));
  const { value: conversation, error, reload: onChange } = useLive(link, read, POLL_MS);
  useTitle(`${key} · ${name}`);
  if (!conversation) return error ? <Failure error={error} /> : <Loading />;
  const isState = tab === "state";
  return (
    <div class="conversation-page" key={link}>
      <Header {...{ conversation, onChange }} />
      <Failure error={error} />
      <nav class="tabs" aria-label="Conversation views">
        <a href={link} aria-current={isState ? undefined : "page"}>
          Messages
        </a>
        <a href={`${link}&tab=state`} aria-current={isState ? "page" : undefined}>
          State
        </a>
      </nav>
      {isState ? (
        <SavedState conversation={conversation} />
      ) : (
        <Messages
          {...{ conversation, onChange }}
          wanted={Number.parseInt(from ?? "", 10) || undefined}
        />
      )}
    </div>
  );
}

function Header({ conversation, onChange }: Props) {
  const { name, key, status, limits = [], expires_at } = conversation;
  // The dialog outlives its button, so that it can report that the turn has already ended.
  const [chosen, setChosen] = useState<Action>();
  const turn = openTurn(conversation);
  const actions = /^(closing|closed)$/.test(status)
    ? []
    : [...(turn ? [stopTurn(conversation, turn.number)] : []), closeConversation(conversation)];
  return (
    <header class="task">
      <div class="title">
        <h1>{key}</h1>
        <State name={status} />
        <p class="quiet">{name}</p>
      </div>
      <div class="buttons">
        {actions.map((action) => (
          <button type="button" class="danger" key={action.title} onClick={() => setChosen(action)}>
            {action.title}…
          </button>
        ))}
      </div>
      {chosen && (
        <ActionDialog action={chosen} onDone={onChange} onClose={() => setChosen(undefined)} />
      )}
      <dl class="facts">
        {turn && (
          <Fact name="Current turn">
            <a href={conversationLink(conversation, turn.number)}>
              {turn.number}, {turn.state ?? "starting"}
            </a>
          </Fact>
        )}
        <Fact name="Waiting messages">{conversation.waiting}</Fact>
        {limits.map(({ meter, spent_micros, limit_micros }) => (
          <Spent
            key={meter}
            name={meter === "usd" ? "Cost" : sentence(meter)}
            meter={meter}
            spent={Number(spent_micros)}
            most={limit_micros}
          />
        ))}
        <Fact name="When busy">{sentence(conversation.busy)}</Fact>
        <Fact name="Last active">{second(conversation.active_at)}</Fact>
        {expires_at && <Fact name="Expires">{minute(expires_at)}</Fact>}
        <Fact name="Owner">{conversation.owner}</Fact>
      </dl>
    </header>
  );
}

/** Shows a page from the message `wanted`, or else the latest one that includes the running turn. */
function Messages({ conversation, wanted, onChange }: Props & { wanted: number | undefined }) {
  const { first_message: first, last_message: last } = conversation;
  const current = openTurn(conversation)?.number ?? last;
  const latest = Math.min(last - PAGE_MESSAGES + 1, current - CONTEXT_MESSAGES);
  const from = Math.max(Math.min(wanted ?? latest, last), first);
  const { path, query } = paramsOf(conversation);
  const params = { path, query: { ...query, from, count: PAGE_MESSAGES } };
  const read = () => unwrap(client.GET("/v1/conversations/{name}/messages", { params }));
  const { value, error } = useRead(`messages ${wanted}`, read, [json(conversation)]);
  if (!value) return error ? <Failure error={error} /> : <Loading />;
  return (
    <>
      <Failure error={error} />
      {from > first && (
        <div class="buttons">
          <a
            class="button"
            href={conversationLink(conversation, Math.max(from - PAGE_MESSAGES, first))}
          >
            Earlier messages
          </a>
        </div>
      )}
      {from === first && first > 1 && <p class="divider">Earlier messages have been deleted.</p>}
      <ol class="exchanges">
        {value.messages.map((message) => (
          <li key={message.number}>
            <Exchange {...{ conversation, message, onChange }} />
            {message.number === conversation.closed_through && (
              <p class="divider">The conversation was closed here.</p>
            )}
          </li>
        ))}
      </ol>
      {from + PAGE_MESSAGES <= last && (
        <div class="buttons">
          <a class="button" href={conversationLink(conversation, from + PAGE_MESSAGES)}>
            Later messages
          </a>
        </div>
      )}
    </>
  );
}

function SavedState({ conversation }: { conversation: ConversationView }) {
  const params = paramsOf(conversation);
  const read = () => unwrap(client.GET("/v1/conversations/{name}/state", { params }));
  const { status, active_at, turn } = conversation;
  const { value, error } = useRead("state", read, [status, active_at, turn?.task]);
  if (!value) return error ? <Failure error={error} /> : <Loading />;
  return (
    <section class="saved-state" aria-label="State">
      <Failure error={error} />
      {value.initial ? (
        <p class="empty surface">No state is saved. The next turn starts with the initial one.</p>
      ) : (
        <>
          <p class="quiet">The state after the last finished turn.</p>
          <Value value={value.state} />
        </>
      )}
    </section>
  );
}
