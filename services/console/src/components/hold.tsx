// The cards of holds, with their approval details and answer buttons.

import { useState } from "preact/hooks";
import { escalate, renew } from "../lib/actions";
import { client, unwrap } from "../lib/api";
import { cardKey, type Held, requestKey, type Shown, useCards } from "../lib/shown-holds";
import { useRead } from "../lib/task/reload";
import { minute, plural, sentence, words } from "../lib/text";
import { Answer } from "./answer";
import { Diffs } from "./approval";
import { ChangedRequest, HeldEffect } from "./effect";
import { Exception } from "./exception";
import { HoldEnded } from "./hold-ended";
import { ActionDialog, type ActionDialogProps, Ago, Failure } from "./parts";
import { Card, factsOf } from "./request-card";
import { HoldMessage, ServerMessage } from "./server-message";
import { CopyButton } from "./value";
import "../styles/hold.css";

/** Further holds are shown on request, so that they do not bury the trace. */
const HOLDS_AT_FIRST = 3;

/** Hold reasons that renewing the lease also resolves. */
const RENEWED = new Set(["limit", "lease_expired"]);

const TITLES: Record<string, string> = {
  approval: "Approval needed",
  input: "Input needed",
  failures: "Step failed",
  signal: "Waiting for a signal",
  timer: "Waiting for a timer",
  task: "Waiting for child tasks",
  limit: "Limit reached",
  taken: "Taken over",
};

interface HoldListProps {
  /** The open holds. The list must stay mounted without any, to report how they ended. */
  items: Held[];
  /** The number of open holds, if `items` omits some. */
  total?: number;
  onChange: () => void;
}

/** Has one open form at most, so that no other Confirm button can move under the pointer. */
export function HoldList({ items, total = items.length, onChange }: HoldListProps) {
  const [form, setForm] = useState<{ card: string; name: string }>();
  const [limit, setLimit] = useState(HOLDS_AT_FIRST);
  const { cards, hidden, dismiss, review } = useCards(items, form?.card, limit);
  const count = items.length - hidden;
  return (
    <>
      {cards.map((shown) => {
        const card = cardKey(shown.item);
        const isOwn = form?.card === card;
        return (
          <Hold
            key={card}
            {...{ shown, onChange, onDismiss: dismiss, onReview: review }}
            form={isOwn ? form.name : undefined}
            onForm={(name) =>
              setForm((open) => (name ? { card, name } : open?.card === card ? undefined : open))
            }
          />
        );
      })}
      {total > count && (
        <p class="quiet">
          Showing {count} of {plural(total, "hold")}.{" "}
          {hidden > 0 && (
            <button type="button" onClick={() => setLimit(Infinity)}>
              Show more holds
            </button>
          )}
        </p>
      )}
    </>
  );
}

export interface HoldProps<T extends Held> {
  shown: Shown<T>;
  /** The open form: an answer, `escalate` or `renew`. */
  form: string | undefined;
  onForm: (name: string | undefined) => void;
  /** Called when the user has answered the hold, or has read that it ended. */
  onDismiss: (item: T) => void;
  onReview: (successor: T) => void;
  onChange: () => void;
}

export function Hold<T extends Held>(props: HoldProps<T>) {
  const { shown, form, onForm, onDismiss, onReview, onChange } = props;
  const { item, hasEnded, successor } = shown;
  const { task, hold } = item;
  // The note outlives its form, so that it can be sent with the answer to a changed request.
  const [note, setNote] = useState("");
  const close = () => onForm(undefined);
  const answered = () => {
    setNote("");
    close();
    onDismiss(item);
    onChange();
  };
  const acknowledge = () => {
    close();
    if (successor) onReview(successor);
    else onDismiss(item);
  };
  const ended = hasEnded && (
    <HoldEnded shown={shown}>
      <button type="button" onClick={acknowledge}>
        {successor ? `Review the new ${successor.question ? "request" : "hold"}` : "Dismiss"}
      </button>
    </HoldEnded>
  );
  const answer = hold.answers?.find((it) => it.answer === form);
  return (
    <section
      class={`hold ${hasEnded ? "has-ended" : hold.class === "blocked" ? "is-blocked" : ""}`}
      aria-label={`${hold.step ?? "the task"}: ${words(hold.reason)}`}
    >
      <Heading {...{ task, hold }} hasEnded={hasEnded} />
      <Details key={requestKey(item)} {...item} />
      {(!answer && ended) || <Buttons {...{ shown, form, onForm }} />}
      {hold.class === "blocked" && <Help reason={hold.reason} />}
      {answer && (
        <Answer
          key={`${requestKey(item)} ${form}`}
          {...{ item, answer, ended, note, onNote: setNote }}
          {...{ onAnswered: answered, onRefused: onChange, onCancel: close }}
        />
      )}
      {form === "escalate" && hold.step && (
        <ActionDialog
          action={escalate(task, hold.step)}
          {...{ ended, onDone: onChange, onClose: close }}
        />
      )}
      {form === "renew" && <RenewDialog {...{ task, ended, onDone: answered, onClose: close }} />}
    </section>
  );
}

function Details({ task, hold, question, error }: Held) {
  return (
    <>
      {question && (
        <div class="request">
          <Card asked={question.asked} reason={question.reason} facts={factsOf(question)} />
          <Diffs question={question} />
        </div>
      )}
      {!question && error && <Exception message={hold.message} details={error} />}
      {!question && !error && (
        <p class="text">
          <HoldMessage hold={hold} />
        </p>
      )}
      {hold.effect?.request != null && <ChangedRequest effect={hold.effect} />}
      {hold.effect && hold.effect.request == null && (
        <HeldEffect task={task} step={hold.step} name={hold.effect.name} />
      )}
    </>
  );
}

function Buttons({ shown, form, onForm }: Pick<HoldProps<Held>, "shown" | "form" | "onForm">) {
  const { hold, question } = shown.item;
  const opens = (name: string) => ({ disabled: shown.hasEnded, onClick: () => onForm(name) });
  return (
    <div class="buttons">
      {hold.answers?.map(({ answer, effect }) => (
        <button
          type="button"
          key={answer}
          class={answer === (question ? "approve" : hold.suggested) ? "primary" : ""}
          aria-expanded={form === answer}
          title={effect}
          {...opens(answer)}
        >
          {sentence(answer)}
        </button>
      ))}
      {question && hold.step && (
        <button type="button" {...opens("escalate")}>
          Add approver
        </button>
      )}
      {!hold.step && RENEWED.has(hold.reason) && (
        <button type="button" {...opens("renew")}>
          Renew
        </button>
      )}
      <small>
        {hold.ends_by.length > 0 && (
          <ServerMessage text={`Can be resolved by ${hold.ends_by.join(", ")}. `} />
        )}
        {hold.deadline &&
          `Expires at ${minute(hold.deadline)}${hold.then ? ` (${hold.then})` : ""}.`}
      </small>
    </div>
  );
}

function RenewDialog({ task, ...props }: Omit<ActionDialogProps, "action"> & { task: string }) {
  const params = { path: { id: task } };
  const read = () => unwrap(client.GET("/v1/tasks/{id}/lease", { params }));
  const { value, error } = useRead(task, read);
  return value ? <ActionDialog action={renew(value)} {...props} /> : <Failure error={error} />;
}

function Heading({ task, hold, hasEnded }: Held & { hasEnded: boolean }) {
  return (
    <h3>
      {hasEnded ? `Closed: ${words(hold.reason)}` : (TITLES[hold.reason] ?? sentence(hold.reason))}{" "}
      {hold.step && (
        <a href={`/tasks/${task}?step=${encodeURIComponent(hold.step)}`}>
          <code>{hold.step}</code>
        </a>
      )}{" "}
      {!hasEnded && (
        <small>
          for <Ago at={hold.since} />
        </small>
      )}
    </h3>
  );
}

function Help({ reason }: { reason: string }) {
  const command = `standfast help troubleshooting ${reason}`;
  return (
    <p class="hold-help quiet">
      Causes and fixes: <code class="quoted">{command}</code>
      <CopyButton text={command} label="Copy the help command" />
    </p>
  );
}
