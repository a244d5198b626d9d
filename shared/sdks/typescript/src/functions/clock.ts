// The time that a task's own code sees. It moves only with events that every replay repeats.

/** A loop that reads the same time this often is waiting for it to change. */
const READS_MAX = 1_000_000;

export class TaskClock {
  /** In milliseconds since the epoch. */
  now: number;
  private reads = 0;

  constructor(
    readonly startedAt: number,
    /** Fails the task, and returns the error to throw. */
    private readonly refuse: (message: string) => Error,
  ) {
    this.now = startedAt;
  }

  read(): number {
    if (++this.reads <= READS_MAX) return this.now;
    throw this.refuse(
      `the task has read the time ${READS_MAX} times without waiting. Its clock moves only with ` +
        "results and timers, so wait with await sleep(…), or move the loop into a step",
    );
  }

  advanceTo(time: number): void {
    this.now = Math.max(this.now, time);
    this.reads = 0;
  }
}
