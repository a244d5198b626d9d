// Samples the load of a worker with `concurrency: "auto"`, and keeps its limit up to date.

import { totalmem } from "node:os";
import { getHeapStatistics } from "node:v8";
import { nextLimit, SLOTS_INITIAL } from "./slot-limit.js";

/** The limit doubles at most this often, so it can pass 1,000 in a quarter of a second. */
const SAMPLE_MS = 50;

export class AutoSlots {
  limit = SLOTS_INITIAL;

  private readonly memoryBytes = Math.min(process.constrainedMemory?.() || Infinity, totalmem());
  private peak = 0;
  private isSampling = false;

  constructor(
    private readonly used: () => number,
    private readonly onChange: () => void,
  ) {}

  /** Notes the current use, and samples until the worker is idle and its limit is stable. */
  observe(): void {
    this.peak = Math.max(this.peak, this.used());
    if (this.isSampling) return;
    this.isSampling = true;
    const dueAt = performance.now() + SAMPLE_MS;
    setTimeout(() => this.sample(performance.now() - dueAt), SAMPLE_MS).unref();
  }

  private sample(lagMs: number): void {
    const { limit, peak: used } = this;
    this.limit = nextLimit(limit, { used, lagMs, memory: this.memory() });
    this.peak = 0;
    this.isSampling = false;
    if (used > 0 || this.limit !== limit) this.observe();
    if (this.limit !== limit) this.onChange();
  }

  private memory(): number {
    const { used_heap_size, heap_size_limit } = getHeapStatistics();
    const heap = used_heap_size / heap_size_limit;
    try {
      return Math.max(heap, process.memoryUsage.rss() / this.memoryBytes);
    } catch (error) {
      // Reading the RSS opens a file. A process without free descriptors is overloaded too.
      return (error as NodeJS.ErrnoException).code === "EMFILE" ? 1 : heap;
    }
  }
}
