// Buffers and uploads an attempt's log. A log that cannot be sent never fails the attempt.

import { isTransient } from "../transport/retry.js";

/** How long lines are collected before they are sent. */
const GATHER_MS = 300;
/** How long the rest of a log may delay the attempt's report. */
const FINAL_MS = 5000;
/** Keeps a request below the API's limit of 64 KiB. */
const REQUEST_CHARS_MAX = 15_000;
/** Bounds the memory of an attempt that logs during an outage. The newest lines are kept. */
const BUFFER_CHARS_MAX = 1 << 20;

export class AttemptLog {
  private buffer = "";
  /** Text that may have been stored, so a retry must send it unchanged. */
  private chunk = "";
  private offset = 0;
  private timer: ReturnType<typeof setTimeout> | undefined;
  private sending: Promise<void> | undefined;
  private isClosed = false;

  constructor(private readonly upload: (text: string, offset: number) => Promise<unknown>) {}

  append(line: string): void {
    if (this.isClosed) return;
    this.buffer += `${line}\n`;
    if (this.buffer.length > BUFFER_CHARS_MAX) {
      const kept = BUFFER_CHARS_MAX / 4;
      this.buffer = `${this.buffer.slice(0, kept)}\n[lines omitted]\n${this.buffer.slice(-kept)}`;
    }
    this.schedule();
  }

  /** Drains the log, and ignores later lines. */
  finish(): Promise<void> {
    this.isClosed = true;
    clearTimeout(this.timer);
    return this.drain();
  }

  /** Sends the lines so far, waiting for a limited time. */
  drain(): Promise<void> {
    return new Promise((resolve) => {
      const timer = setTimeout(resolve, FINAL_MS);
      void this.flush().then(() => resolve(clearTimeout(timer)));
    });
  }

  private schedule(): void {
    this.timer ??= setTimeout(() => {
      this.timer = undefined;
      void this.flush();
    }, GATHER_MS).unref();
  }

  private flush(): Promise<void> {
    this.sending ??= this.send().finally(() => {
      this.sending = undefined;
    });
    return this.sending;
  }

  private async send(): Promise<void> {
    try {
      while (this.chunk !== "" || this.buffer !== "") {
        if (this.chunk === "") {
          // Keeps surrogate pairs together.
          this.chunk = this.buffer.slice(0, REQUEST_CHARS_MAX).replace(/[\uD800-\uDBFF]$/, "");
          this.buffer = this.buffer.slice(this.chunk.length);
        }
        await this.upload(this.chunk, this.offset);
        this.offset += Buffer.byteLength(this.chunk);
        this.chunk = "";
      }
    } catch (error) {
      if (isTransient(error) && !this.isClosed) this.schedule();
    }
  }
}
