// The parts of an approval request that need their own API call.

import { client, type Schemas, unwrap } from "../lib/api";
import { useRead } from "../lib/task/reload";
import { Diff } from "./diff";
import { Failure } from "./parts";

type Question = Schemas["Question"];

/** The workspace changes that a request has as evidence. Lists of requests omit them. */
export function Diffs({ question }: { question: Question }) {
  const { artifacts } = (question.asked.card ?? {}) as { artifacts?: Record<string, string> };
  return artifacts?.workspace ? <LoadedDiffs question={question} /> : null;
}

function LoadedDiffs({ question: { task, step, digest } }: { question: Question }) {
  const params = { path: { id: task, step } };
  const { value: open, error } = useRead(digest, () =>
    unwrap(client.GET("/v1/tasks/{id}/steps/{step}/question", { params })),
  );
  // The step can have another request by now.
  const value = open?.digest === digest ? open : undefined;
  return (
    <div class="evidence">
      <Failure error={error} />
      {value?.has_earlier_changes && (
        <p>Earlier changes are not shown. They are among the task's artifacts.</p>
      )}
      {/* biome-ignore lint/a11y/noNoninteractiveTabindex: a region that scrolls needs the keyboard */}
      <section class="diffs" aria-label="Workspace changes" tabIndex={0}>
        {value?.diffs?.map((one) => (
          <Diff key={one.step} text={one.diff} by={one.step} />
        ))}
      </section>
    </div>
  );
}

interface StandingProps {
  question: Question;
  checked: boolean;
  onChange: (checked: boolean) => void;
}

/** Offers a standing approval if the task permits any. The server checks the tool. */
export function StandingOption({ question, checked, onChange }: StandingProps) {
  const params = { path: { id: question.task } };
  const { value } = useRead(question.task, () =>
    unwrap(client.GET("/v1/tasks/{id}/lease", { params })),
  );
  if (!value?.standing?.length) return null;
  return (
    <label>
      <input
        type="checkbox"
        checked={checked}
        onChange={(event) => onChange(event.currentTarget.checked)}
      />{" "}
      Also approve later calls of {question.asked.handler} in this task
    </label>
  );
}

export function standingCommand(question: Question | null | undefined): string {
  return `standfast approve ${question?.task}/${question?.step} --always`;
}
