// What the parts of one run share.

import { Calls } from "./calls.js";
import { Job } from "./job.js";
import { Namespace } from "./namespace.js";
import type { Recording, Scenario } from "./scenario.js";
import { Timeline } from "./timeline.js";

export class World {
  readonly recording: Recording = {
    calls: [],
    effects: [],
    started: [],
    checkpoints: [],
    artifacts: {},
    logs: [],
    chunks: [],
    sources: {},
  };
  readonly namespace = new Namespace();
  readonly timeline: Timeline;
  readonly calls: Calls;
  readonly job: Job;
  /** The last boundary before the crash. Those that one request passes have the same state. */
  crashedAt: number | undefined;

  constructor(
    readonly scenario: Scenario,
    readonly startedAt = Number(scenario.now ?? Date.now()),
    /** Random values by call. Runs that are compared share them. */
    readonly values = new Map<string, unknown>(),
    /** The boundary at which a function crashes, counted from 1. */
    readonly crashAt = Infinity,
  ) {
    this.timeline = new Timeline(startedAt);
    this.calls = new Calls(this.recording, values);
    this.job = new Job(this.namespace, this.calls);
  }
}
