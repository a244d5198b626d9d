// Uploads the chunks that an attempt emits. Chunks that cannot be sent never fail the attempt.

import type { Snapshot } from "../codec.js";
import { ApiError } from "../errors.js";
import { pause } from "../transport/retry.js";

/** The API's limits on a request, less 1 KiB for its other fields. */
export const CHUNK_BYTES_MAX = 255 << 10;
const REQUEST_CHUNKS_MAX = 1000;
/** The oldest unsent chunks are dropped beyond this. The server keeps only half as much. */
const BUFFER_BYTES_MAX = 8 << 20;
/** The pause after a request, so that a fast model does not cause one request per token. */
const GATHER_MS = 20;
/** How long unsent chunks may delay the attempt's report while none of them is accepted. */
const FINAL_MS = 30_000;

interface Batch {
  /** The position of the first chunk. The server reports a jump as a gap. */
  offset: number;
  chunks: Snapshot[];
}

export class ChunkWriter {
  private readonly batches: (Batch & { bytes: number })[] = [];
  private bytes = 0;
  private emitted = 0;
  private sending: Promise<void> | undefined;
  private readonly closed = new AbortController();
  private readonly abandoned = new AbortController();
  private finalTimer: NodeJS.Timeout | undefined;
  private readonly signal: AbortSignal;

  constructor(
    private readonly label: string,
    private readonly upload: (batch: Batch, signal: AbortSignal) => Promise<unknown>,
    ended: AbortSignal,
  ) {
    this.signal = AbortSignal.any([ended, this.abandoned.signal]);
  }

  append(chunk: Snapshot): void {
    if (this.closed.signal.aborted) return;
    const bytes = Buffer.byteLength(chunk.json) + 1;
    let batch = this.batches.at(-1);
    const isFull = batch?.chunks.length === REQUEST_CHUNKS_MAX;
    if (!batch || isFull || batch.bytes + bytes > CHUNK_BYTES_MAX) {
      batch = { offset: this.emitted, chunks: [], bytes: 0 };
      this.batches.push(batch);
    }
    batch.chunks.push(chunk);
    batch.bytes += bytes;
    this.bytes += bytes;
    this.emitted++;
    while (this.bytes > BUFFER_BYTES_MAX) this.take();
    this.sending ??= this.send();
  }

  /** Sends the remaining chunks, and ignores later ones. */
  async finish(): Promise<void> {
    this.closed.abort();
    this.finalTimer = setTimeout(() => this.abandoned.abort(), FINAL_MS);
    await this.sending;
    clearTimeout(this.finalTimer);
  }

  private take(): Batch | undefined {
    const batch = this.batches.shift();
    this.bytes -= batch?.bytes ?? 0;
    return batch && { offset: batch.offset, chunks: batch.chunks };
  }

  private async send(): Promise<void> {
    try {
      for (let batch = this.take(); batch; batch = this.take()) {
        await this.upload(batch, this.signal);
        this.finalTimer?.refresh();
        await pause(GATHER_MS, this.closed.signal);
      }
    } catch (error) {
      this.closed.abort();
      this.batches.length = 0;
      const isOver = this.signal.aborted || (error instanceof ApiError && error.type === "fenced");
      if (!isOver) console.warn(`${this.label}: streaming stopped: ${(error as Error).message}`);
    }
    this.sending = undefined;
  }
}
