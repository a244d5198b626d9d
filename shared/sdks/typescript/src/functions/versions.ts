// The versions of the replay rules. A stored journal replays under the one that recorded it.

/** The first version that has each rule. The latest is `RUNTIME` in protocol.ts. */
export const SINCE = {
  /** Values have type tags. Before, they were plain JSON. */
  typedValues: 2,
  /** The code decides which wait receives a signal. Before, the server did. */
  signalOffers: 2,
  /** Native timers are recorded. Before, each replay waited for them again. */
  nativeTimers: 2,
  /** A model's stream reaches its reader in turns of its own. */
  streamTurns: 3,
  /** The code sees the journal's time, and random values from its seed. Before, the real ones. */
  clock: 4,
  /** A changed duration is a mismatch, and every native timer that fires is recorded. */
  durations: 4,
  /** Hints count identical calls. Before, they were digests of captured values. */
  repeatHints: 4,
  /**
   * Only a call itself can lose a native race, streams are not paced, and returning with an
   * unfinished branch is an error.
   */
  plainRaces: 4,
  /** Closures and methods store their changes to the task's data, as tools did before. */
  ownData: 4,
  /**
   * Results, signals and errors keep their types by default. `Temporal` values and registered
   * classes have type tags, and other instances are refused. Before, all of these became JSON.
   */
  typedResults: 4,
  /** Every reply of a model has come from a step. Before, a task could get past one that had not. */
  durableReplies: 4,
} as const;
