// Matches the steps of a fork with those of its source.

import { json } from "../text";
import { isSettled, type Step } from "./history";
import { fieldsOf, isModelCall, replyOf } from "./messages";
import { readStep, type Trace } from "./reader";
import { orderedSteps } from "./rows";

/** Comparing the content of a pair costs two requests. Later pairs are compared by digest. */
const CONTENTS_MAX = 30;

export type Verdict =
  | "inherited"
  | "same result"
  | "different result"
  | "unfinished"
  | "only in source"
  | "only in fork";

export interface Pair {
  id: string;
  source: Step | undefined;
  fork: Step | undefined;
  verdict: Verdict;
}

/** Returns the steps of both tasks in order. A function follows its calls, as its result does. */
export function pairsOf(source: Trace, fork: Trace): Pair[] {
  const [left, right] = [stepsOf(source), stepsOf(fork)];
  const inSource = new Map(left.map((step, index) => [step.id, index]));
  const inFork = new Set(right.map(({ id }) => id));
  const pairs: Pair[] = [];
  let reached = 0;
  const addMissing = (end: number) => {
    for (const step of left.slice(reached, end).filter(({ id }) => !inFork.has(id))) {
      pairs.push({ id: step.id, source: step, fork: undefined, verdict: "only in source" });
    }
    reached = Math.max(reached, end);
  };
  for (const step of right) {
    const index = inSource.get(step.id) ?? -1;
    addMissing(index + 1);
    const other = left[index];
    const verdict = other ? verdictOf(source, other, fork, step) : "only in fork";
    pairs.push({ id: step.id, source: other, fork: step, verdict });
  }
  addMissing(left.length);
  return pairs;
}

function stepsOf(trace: Trace): Step[] {
  const steps = orderedSteps(trace).filter((step) => step.skip_reason !== "withdrawn");
  const functions = new Set(steps.map(({ called_by }) => called_by));
  const isFunction = ({ id }: Step) => functions.has(id);
  return [...steps.filter((step) => !isFunction(step)), ...steps.filter(isFunction)];
}

function verdictOf(source: Trace, left: Step, fork: Trace, right: Step): Verdict {
  if (!isSettled(left) || !isSettled(right)) return "unfinished";
  const [original, copy] = [source.histories.get(left.id), fork.histories.get(right.id)];
  const checkpoint = fork.task.forked_from?.checkpoint ?? 0;
  // After a rewind of the source, the fork holds a result that the source no longer has.
  if (copy?.isInherited && (original?.settledAt ?? 0) <= checkpoint) return "inherited";
  const isSame = left.state === right.state && original?.outputDigest === copy?.outputDigest;
  return isSame ? "same result" : "different result";
}

/** Returns an output without the IDs, times and usage that differ between any two runs. */
export function contentOf(step: Step): string {
  const { results } = fieldsOf(step.output);
  if (step.uses === "task" && Array.isArray(results)) {
    return json(results.map((result) => ({ ...result, task: undefined })));
  }
  const reply = isModelCall(step) ? replyOf(step.output) : [];
  return json(reply.length > 0 ? reply : step.output);
}

/** Finds the pairs whose digests differ although their content is the same. */
export class ContentComparer {
  private readonly known = new Map<string, boolean>();

  async refine(source: Trace, fork: Trace, pairs: Pair[]): Promise<Pair[]> {
    const isCandidate = ({ verdict, source, fork }: Pair) =>
      verdict === "different result" &&
      source?.state === "succeeded" &&
      fork?.state === "succeeded";
    const check = async (pair: Pair) => {
      const key = [pair.id, pair.source?.ended_at, pair.fork?.ended_at].join();
      if (!this.known.has(key)) {
        const steps = await Promise.all(
          [source, fork].map(({ task }) => readStep(task.id, pair.id)),
        );
        this.known.set(key, new Set(steps.map(contentOf)).size === 1);
      }
      return this.known.get(key) ? pair : undefined;
    };
    const same = new Set(
      await Promise.all(pairs.filter(isCandidate).slice(0, CONTENTS_MAX).map(check)),
    );
    return pairs.map((pair) => (same.has(pair) ? { ...pair, verdict: "same result" } : pair));
  }
}
