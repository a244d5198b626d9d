// Keeps suspended functions in memory, so that resuming one does not replay its journal.

import type { Execution } from "./execution.js";

/** Each takes about 25 KB beside its data, and V8 lets the heap grow to four times its contents. */
const FUNCTIONS_DEFAULT = 500;

/** Bounds the suspended functions that a worker keeps in memory. */
export interface CacheLimits {
  /** The default is 500. With 0, a function is replayed whenever it resumes. */
  functions?: number;
  /** The total size of their inputs, results and retained arguments. The default is 64 MiB. */
  bytes?: number;
}

export class ExecutionCache {
  /** Ordered from the longest suspended. */
  private readonly items = new Map<string, { execution: Execution; bytes: number }>();
  private readonly functionsMax: number;
  private readonly bytesMax: number;
  private bytes = 0;

  constructor({ functions = FUNCTIONS_DEFAULT, bytes = 64 << 20 }: CacheLimits = {}) {
    this.functionsMax = functions;
    this.bytesMax = bytes;
  }

  take(key: string): Execution | undefined {
    const item = this.items.get(key);
    this.items.delete(key);
    this.bytes -= item?.bytes ?? 0;
    return item?.execution;
  }

  /** Discards all functions. */
  clear(): void {
    for (const key of this.items.keys()) this.take(key)?.discard();
  }

  put(key: string, execution: Execution): void {
    const { bytes } = execution;
    this.take(key)?.discard();
    if (bytes > this.bytesMax) {
      execution.discard();
      return;
    }
    this.items.set(key, { execution, bytes });
    this.bytes += bytes;
    for (const oldest of this.items.keys()) {
      if (this.items.size <= this.functionsMax && this.bytes <= this.bytesMax) break;
      this.take(oldest)?.discard();
    }
  }
}
