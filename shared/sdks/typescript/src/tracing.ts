// Connects the application's OpenTelemetry spans to a task's trace, if it uses OpenTelemetry.
//
// Every copy of @opentelemetry/api 1.x shares its context manager and propagator through one
// global. Reading that needs no import, so it also works in a bundle and without the package.

type Carrier = Record<string, string | undefined>;

interface Registered {
  context?: {
    active(): { deleteValue(key: symbol): unknown };
    with<T>(context: unknown, run: () => T): T;
  };
  propagation?: {
    inject(context: unknown, carrier: Carrier, setter: typeof accessor): void;
    extract(context: unknown, carrier: Carrier, getter: typeof accessor): unknown;
  };
}

const API = Symbol.for("opentelemetry.js.api.1");
const SPAN = Symbol.for("OpenTelemetry Context Key SPAN");

const accessor = {
  keys: (carrier: Carrier) => Object.keys(carrier),
  get: (carrier: Carrier, key: string) => carrier[key],
  set(carrier: Carrier, key: string, value: string) {
    carrier[key] = value;
  },
};

function registered(): Registered {
  return (globalThis as { [API]?: Registered })[API] ?? {};
}

/** Returns the `traceparent` of the active span, if there is one. */
export function activeTraceparent(): string | undefined {
  const { context, propagation } = registered();
  if (!context || !propagation) return undefined;
  const carrier: Carrier = {};
  propagation.inject(context.active(), carrier, accessor);
  return carrier.traceparent;
}

/** Runs a handler with its attempt as the active span. */
export function inTrace<T>(traceparent: string | null | undefined, run: () => T): T {
  const { context, propagation } = registered();
  if (!traceparent || !context || !propagation) return run();
  return context.with(propagation.extract(context.active(), { traceparent }, accessor), run);
}

/** Runs code without the active span, which may be that of the worker's connection. */
export function withoutSpan<T>(run: () => T): T {
  const { context } = registered();
  return context ? context.with(context.active().deleteValue(SPAN), run) : run();
}
