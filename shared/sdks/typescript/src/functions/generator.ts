// The random values that a task's own code draws. They follow from its seed and its last result.

import { hash } from "node:crypto";

/** The most that `readUIntBE` reads, which also bounds the range of `randomInt`. */
const INTEGER_BYTES = 6;
const EMPTY = Buffer.alloc(0);

export class Generator {
  private position = "";
  private blocks = 0;
  private block = EMPTY;

  constructor(private readonly seed: string) {}

  /** A call that runs again, in a fork or after a rewind, settles at another time. */
  moveTo(call: string, settledAt: number | undefined): void {
    this.position = `${call} ${settledAt}`;
    this.blocks = 0;
    this.block = EMPTY;
  }

  /** Returns a `Buffer`, whose type the package's declarations cannot name. */
  bytes(size: number): Uint8Array {
    return this.draw(size);
  }

  private draw(size: number): Buffer {
    const bytes = Buffer.alloc(size);
    for (let filled = 0; filled < bytes.length;) {
      if (this.block.length === 0) {
        this.block = hash("sha512", `${this.seed} ${this.position} ${this.blocks++}`, "buffer");
      }
      const count = this.block.copy(bytes, filled);
      this.block = this.block.subarray(count);
      filled += count;
    }
    return bytes;
  }

  /** Returns a number in [0, 1) with 53 random bits. */
  fraction(): number {
    return Number(this.draw(8).readBigUInt64BE() >> 11n) / 2 ** 53;
  }

  /** Draws again if a value would favour the low end of the range. */
  below(range: number): number {
    const limit = 256 ** INTEGER_BYTES - (256 ** INTEGER_BYTES % range);
    for (;;) {
      const value = this.draw(INTEGER_BYTES).readUIntBE(0, INTEGER_BYTES);
      if (value < limit) return value % range;
    }
  }

  /** Version 7 starts with a time. */
  uuid(version: 4 | 7, time?: number): string {
    const bytes = this.draw(16);
    if (time !== undefined) bytes.writeUIntBE(time, 0, 6);
    bytes[6] = (version << 4) | (bytes.readUInt8(6) & 0x0f);
    bytes[8] = 0x80 | (bytes.readUInt8(8) & 0x3f);
    return bytes.toString("hex").replace(/^(.{8})(.{4})(.{4})(.{4})/, "$1-$2-$3-$4-");
  }
}
