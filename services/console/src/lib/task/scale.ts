// The time axis of a trace. It can collapse idle periods, so that a two-day approval does not
// reduce every step to a hairline.

import { duration } from "../text";

export type Interval = [from: number, to: number];

/** Shorter idle periods are always drawn to scale. */
const GAP_MS_MIN = 5000;
/** An idle period is collapsed if it exceeds this share of the busy time. */
const GAP_SHARE_MIN = 0.5;
const GAPS_MAX = 8;
/** The share of the axis that a collapsed period takes. */
const GAP_WIDTH = 0.06;
const [SECOND, MINUTE, HOUR, DAY] = [1000, 60_000, 3_600_000, 86_400_000];
const TICK_STEPS = [
  ...[1, 2, 5, 10, 20, 50, 100, 200, 500],
  ...[1, 2, 5, 10, 15, 30].map((count) => count * SECOND),
  ...[1, 2, 5, 10, 15, 30].map((count) => count * MINUTE),
  ...[1, 2, 6, 12].map((count) => count * HOUR),
  ...[1, 2, 7, 30, 90, 365].map((count) => count * DAY),
];

/** Returns the long periods within `range` that no busy interval covers, in order. */
export function idlePeriods([start, end]: Interval, busy: Interval[]): Interval[] {
  const gaps: Interval[] = [];
  let reached = start;
  const inside = busy.filter(([from, to]) => to >= start && from <= end);
  for (const [from, to] of [...inside.sort(([a], [b]) => a - b), [end, end] as Interval]) {
    if (from > reached) gaps.push([reached, from]);
    reached = Math.max(reached, to);
  }
  const busyMs = end - start - gaps.reduce((sum, gap) => sum + lengthOf(gap), 0);
  if (busyMs <= 0) return [];
  return gaps
    .filter((gap) => lengthOf(gap) > Math.max(GAP_MS_MIN, busyMs * GAP_SHARE_MIN))
    .sort((one, other) => lengthOf(other) - lengthOf(one))
    .slice(0, GAPS_MAX)
    .sort(([a], [b]) => a - b);
}

function lengthOf([from, to]: Interval): number {
  return to - from;
}

export class Scale {
  /** The share of the axis per millisecond, outside the gaps. */
  private readonly rate: number;

  constructor(
    readonly range: Interval,
    readonly gaps: Interval[] = [],
  ) {
    const shownMs = gaps.reduce((rest, gap) => rest - lengthOf(gap), lengthOf(range));
    this.rate = (1 - gaps.length * GAP_WIDTH) / Math.max(shownMs, 1);
  }

  /** Returns the position of a time, from 0 to 1. */
  at(time: number): number {
    let position = (time - this.range[0]) * this.rate;
    for (const gap of this.gaps) {
      const within = Math.min(Math.max(time - gap[0], 0), lengthOf(gap));
      position += (within / lengthOf(gap)) * GAP_WIDTH - within * this.rate;
    }
    return Math.min(Math.max(position, 0), 1);
  }

  /** Returns ticks at round times after `origin`, at least `spacing` of the axis apart. */
  ticks(origin: number, spacing: number): { at: number; label: string }[] {
    const step = TICK_STEPS.find((ms) => ms * this.rate >= spacing) ?? spacing / this.rate;
    const edges = [this.range[0], ...this.gaps.flat(), this.range[1]];
    const ticks = [];
    for (let index = 0; index < edges.length; index += 2) {
      const [from = 0, to = 0] = edges.slice(index, index + 2);
      // A label needs room before the next gap or the end of the axis.
      const last = to - origin - (spacing * 0.6) / this.rate;
      for (let time = Math.ceil((from - origin) / step) * step; time <= last; time += step) {
        ticks.push({ at: this.at(origin + time), label: labelOf(time, step) });
      }
    }
    return ticks;
  }
}

/** Formats an offset precisely enough to differ from its neighbours. */
function labelOf(ms: number, step: number): string {
  if (ms === 0) return "0";
  if (ms < SECOND) return `${ms} ms`;
  if (ms < MINUTE) return `${ms / SECOND} s`;
  if (step >= (ms < DAY ? MINUTE : HOUR)) return duration(ms);
  const pad = (count: number) => String(count).padStart(2, "0");
  const [hours, minutes] = [Math.floor(ms / HOUR), Math.floor((ms % HOUR) / MINUTE)];
  const seconds = (ms % MINUTE) / SECOND;
  return `${hours > 0 ? `${hours}:${pad(minutes)}` : minutes}:${seconds < 10 ? 0 : ""}${seconds}`;
}
