// The effects of a simulated task's failed calls, which an identical call must not repeat.

import { isDeepStrictEqual } from "node:util";

/** Stands for a step's declared effect. No other effect has this name. */
export const DECLARED = "";

export interface DeclaredRequest {
  args: unknown;
  captured: unknown;
}

/** An effect that has happened, or may have. */
export interface SentEffect {
  identity: [handler: string, name: string, request: unknown];
  key: string;
  isConfirmed: boolean;
}

export class FailedEffects {
  private readonly effects: SentEffect[] = [];

  add(effect: SentEffect): void {
    this.effects.push(effect);
  }

  /** Returns whether a declared effect has these arguments, but none these captured values. */
  hasOtherCaptures(handler: string, request: DeclaredRequest): boolean {
    const sameArgs = this.effects
      .filter(({ identity }) => identity[0] === handler && identity[1] === DECLARED)
      .map(({ identity }) => identity[2] as DeclaredRequest)
      .filter(({ args }) => isDeepStrictEqual(args, request.args));
    return sameArgs.length > 0 && !sameArgs.some((it) => isDeepStrictEqual(it, request));
  }

  /** Removes and returns the oldest identical effect. */
  take(identity: SentEffect["identity"]): SentEffect | undefined {
    const index = this.effects.findIndex((it) => isDeepStrictEqual(it.identity, identity));
    return index < 0 ? undefined : this.effects.splice(index, 1)[0];
  }
}
