import { useState } from "react";
import type { OpenRequest, ScopedClient } from "standfast/browser";

interface Props {
  client: ScopedClient<unknown>;
  requests: OpenRequest[];
}

export const dollars = (cents: number) => `$${(cents / 100).toFixed(2)}`;

const refundOf = (request: OpenRequest) => request.asked.input as { order: string; cents: number };

/**
 * Shows one request until the customer asks for the next. If the card followed `requests`, another
 * refund could take its place just before a click.
 */
export function Approvals({ client, requests }: Props) {
  const [shown, show] = useState<OpenRequest>();
  if (!shown && requests[0]) show(requests[0]);
  return shown && <Refund key={shown.id} {...{ client, requests, shown, show }} />;
}

type RefundProps = Props & { shown: OpenRequest; show: (request: OpenRequest) => void };

function Refund({ client, requests, shown, show }: RefundProps) {
  const { order, cents } = refundOf(shown);
  const [state, setState] = useState<"open" | "sending" | "approved" | "rejected">("open");
  const [error, setError] = useState<Error>();
  const answer = (it: "approve" | "reject") => {
    setState("sending");
    client.answer(shown.id, it).then(
      () => setState(it === "approve" ? "approved" : "rejected"),
      (cause) => {
        setState("open");
        setError(cause);
      },
    );
  };
  const others = requests.filter(({ id }) => id !== shown.id);
  const changed = others.find((it) => refundOf(it).order === order);
  const next = changed ?? others[0];
  const isGone = others.length === requests.length;
  const endings = {
    open: isGone && (changed ? "This request has changed." : "Already answered or withdrawn."),
    sending: false,
    approved: "You approved this refund.",
    rejected: "You rejected this refund.",
  };
  const ending = endings[state];
  const isSending = state === "sending";
  return (
    <section aria-label="Refund" className={ending ? "ended" : ""}>
      {/* Away from the buttons, so that a double click cannot also answer the next request. */}
      {ending && next && (
        <button type="button" className="primary" onClick={() => show(next)}>
          Review the new request
        </button>
      )}
      <small>Refund for order {order}</small>
      <strong>{dollars(cents)}</strong>
      {ending ? (
        <p role="status">{ending}</p>
      ) : (
        <div className="buttons">
          <button
            type="button"
            className="primary"
            disabled={isSending}
            onClick={() => answer("approve")}
          >
            Approve
          </button>
          <button type="button" disabled={isSending} onClick={() => answer("reject")}>
            Reject
          </button>
        </div>
      )}
      {error && !ending && <p role="alert">{error.message}</p>}
    </section>
  );
}
