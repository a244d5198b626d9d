// The versions of the replay rules. A stored journal replays under the one that recorded it.

/** The first version that has each rule. The latest is `RUNTIME` in protocol.ts. */
export const SINCE = {
  /** Calls store a hint, by which a replay matches them. Before, it went by their order alone. */
  hints: 2,
  /** Values have type tags. Before, they were plain JSON. */
  typedValues: 2,
  /** The code decides which wait receives a signal. Before, the server did. */
  signalOffers: 2,
  /** Native timers are recorded. */
  nativeTimers: 2,
  /** Calls that the code has abandoned or never awaited are withdrawn or reported. */
  abandonedCalls: 2,
  /** The deltas of a model's stream are delivered one at a time. */
  pacedStreams: 3,
  /**
   * Results, signals and errors keep their types by default. `Temporal` values and registered
   * classes have type tags, and other instances are refused. Before, all of these became JSON.
   */
  typedResults: 4,
} as const;
