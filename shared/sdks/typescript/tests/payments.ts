// Code of another file, for the tests of what an approval covers.

export const RATE = 2;
let requests = 0;

export function send(cents: number): number {
  return cents + ++requests;
}

export function payer(cents: number): () => number {
  return () => cents;
}

export class Money {
  readonly #cents: number;

  constructor(cents: number) {
    this.#cents = cents;
  }

  format(): string {
    return `${this.#cents} cents`;
  }
}

export class Bank {
  requests = 0;
  readonly apiKey = "hunter2";

  charge(cents: number): unknown[] {
    return [cents, this.apiKey, ++this.requests];
  }
}
