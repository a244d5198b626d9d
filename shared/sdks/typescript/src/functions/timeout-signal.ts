// Backs `AbortSignal.timeout` with a timer that the runtime can track. Outside a task, nothing changes.

import { setTimeout } from "node:timers";
import { activeTask } from "./context.js";

let isInstalled = false;

/** Node's own timer holds its signal weakly, so garbage collection could decide whether it fires. */
export function followTimeoutSignals(): void {
  if (isInstalled) return;
  isInstalled = true;
  AbortSignal.timeout = new Proxy(AbortSignal.timeout, {
    apply(timeout, type, [ms]) {
      const isValid = Number.isInteger(ms) && ms >= 0 && ms < 2 ** 32;
      if (!isValid || !activeTask()) return Reflect.apply(timeout, type, [ms]);
      const controller = new AbortController();
      const message = "The operation was aborted due to timeout";
      const abort = () => controller.abort(new DOMException(message, "TimeoutError"));
      // Node's timers overflow after 24.8 days.
      const wait = (left: number) => {
        const part = Math.min(left, 2 ** 31 - 1);
        setTimeout(part < left ? () => wait(left - part) : abort, part).unref();
      };
      wait(ms);
      return controller.signal;
    },
  });
}
