// A conversation's message, and the turn that handles it.

import type { ComponentChildren } from "preact";
import { useRef } from "preact/hooks";
import { client, type Schemas, unwrap } from "../lib/api";
import { type ConversationView, openTurn } from "../lib/conversations";
import { useUpdated } from "../lib/live";
import { useChunks } from "../lib/task/chunks";
import { type Summary, useSummary, useTrace } from "../lib/task/follow";
import { taskLink } from "../lib/task/links";
import { useReload } from "../lib/task/reload";
import { orderedSteps } from "../lib/task/rows";
import { second } from "../lib/text";
import { Exception } from "./exception";
import { Failure, State } from "./parts";
import { ServerMessage } from "./server-message";
import { Activity, ErrorOutsideHolds, Holds } from "./task/attention";
import { Content } from "./task/conversation";
import { Value } from "./value";

interface ExchangeProps {
  conversation: ConversationView;
  message: Schemas["MessageView"];
  onChange: () => void;
}

export function Exchange({ conversation, message, onChange }: ExchangeProps) {
  const { number, status, task, note } = message;
  const open = openTurn(conversation);
  // A turn is followed past its end, so that its cards and their forms stay.
  const followed = useRef<string>(undefined);
  if (open?.state && task === open.task) followed.current = task ?? undefined;
  const isFollowed = task === followed.current;
  return (
    <section class="conversation" aria-label={`Message ${number}`}>
      <div class="message" data-role="user">
        <div class="role">
          Message {number}
          {status !== "delivered" && <State name={status} />}
          <small>
            {message.sent_by} · {second(message.sent_at)}
          </small>
        </div>
        <Payload value={message.payload} isMarkdown={false} />
        {status === "steered" && task && (
          <small>
            Joined <a href={taskLink(task)}>an earlier turn</a>, and shares its reply.
          </small>
        )}
        {status === "waiting" && note && (
          <small>
            <ServerMessage text={note} />
          </small>
        )}
      </div>
      {status === "delivered" && task && !isFollowed && task !== open?.task && (
        <EndedTurn {...{ number, task }} />
      )}
      {status === "delivered" && task && isFollowed && (
        <OpenTurn key={task} {...{ number, task, onChange }} />
      )}
    </section>
  );
}

function Payload({ value, isMarkdown }: { value: unknown; isMarkdown: boolean }) {
  if (typeof value !== "string" || value === "") return <Value value={value} />;
  return <Content part={{ type: "text", text: value }} isMarkdown={isMarkdown} isOpen={false} />;
}

interface TurnProps {
  number: number;
  task: string;
}

function Turn(props: TurnProps & { state: string | undefined; children: ComponentChildren }) {
  const { number, task, state, children } = props;
  return (
    <div class={`message turn ${state === "running" ? "streaming" : ""}`}>
      <div class="role">
        Turn {number}
        {state && <State name={state} />}
        <a href={taskLink(task)}>{task}</a>
      </div>
      {children}
    </div>
  );
}

function EndedTurn({ number, task }: TurnProps) {
  const read = () =>
    unwrap(client.GET("/v1/tasks/{id}/result", { params: { path: { id: task } } }));
  const { value, error } = useUpdated(task, read, { affectedBy: ({ id }) => id === task });
  return (
    <Turn {...{ number, task }} state={value?.state}>
      <Failure error={error} />
      {value && <Outcome result={value} />}
    </Turn>
  );
}

function Outcome({ result: { state, output, error } }: { result: NonNullable<Summary["result"]> }) {
  if (state === "cancelled") return <p class="quiet">{error?.message}</p>;
  if (error) return <Exception message={error.message} details={error} />;
  if (state !== "completed") return null;
  if (output == null) return <p class="quiet">The turn returned no value.</p>;
  return <Payload value={output} isMarkdown />;
}

function OpenTurn({ number, task, onChange }: TurnProps & { onChange: () => void }) {
  const { value, error, reload } = useSummary(task);
  useReload(onChange, [value?.task.state]);
  return (
    <Turn {...{ number, task }} state={value?.task.state}>
      <Failure error={error} />
      {value && <Progress summary={value} onChange={reload} />}
    </Turn>
  );
}

function Progress({ summary, onChange }: { summary: Summary; onChange: () => void }) {
  const { task, holds, result } = summary;
  const trace = useTrace(summary, onChange);
  const chunksOf = useChunks(task.id, !task.ended_at);
  const outcome = task.ended_at ? result : undefined;
  const parts = orderedSteps(trace)
    .filter(({ skip_reason }) => skip_reason !== "withdrawn")
    .flatMap(({ id, attempt }) => chunksOf(id, attempt));
  const isStreaming = parts.length > 0 && task.state === "running";
  const props = { summary, trace, onChange };
  return (
    <>
      <Failure error={trace.error} />
      {!outcome &&
        parts.map((part, index) => <Content key={index} part={part} isMarkdown isOpen={false} />)}
      {!outcome && <ErrorOutsideHolds summary={summary} />}
      <Holds {...props} />
      {outcome && <Outcome result={outcome} />}
      {!outcome && holds.length === 0 && !result?.error && !isStreaming && <Activity {...props} />}
    </>
  );
}
