// The ways to read the time. In task code, they all read the task's clock.

import { activeTask } from "../context.js";
import type { Replacement } from "./install.js";

interface TemporalNow {
  timeZoneId(): string;
}

interface TemporalApi {
  Now: TemporalNow;
  Instant: {
    fromEpochMilliseconds(ms: number): {
      toZonedDateTimeISO(zone: unknown): Record<string, () => unknown>;
    };
  };
}

const temporal = () => Reflect.get(globalThis, "Temporal") as unknown as TemporalApi | undefined;

/** By function of `Temporal.Now`, the method that converts a zoned time to its result. */
const ZONED = {
  instant: "toInstant",
  zonedDateTimeISO: undefined,
  plainDateTimeISO: "toPlainDateTime",
  plainDateISO: "toPlainDate",
  plainTimeISO: "toPlainTime",
};

export const CLOCKS: Replacement[] = [
  { owner: () => globalThis, name: "Date", wrap: (original) => dateOf(original as never) },
  reading(
    () => Date,
    "now",
    (now) => now,
  ),
  reading(
    () => performance,
    "now",
    (_, elapsed) => elapsed,
  ),
  reading(
    () => process,
    "uptime",
    (_, elapsed) => elapsed / 1000,
  ),
  reading(
    () => process,
    "hrtime",
    (_, elapsed, [[seconds, nanoseconds] = [0, 0]]) => {
      const ms = elapsed - seconds * 1000 - nanoseconds / 1e6;
      return [Math.floor(ms / 1000), Math.round((ms % 1000) * 1e6)];
    },
  ),
  reading(
    () => process.hrtime,
    "bigint",
    (_, elapsed) => BigInt(elapsed) * 1_000_000n,
  ),
  ...Object.entries(ZONED).map(([name, convert]) =>
    reading(
      () => temporal()?.Now,
      name,
      (now, _, [zone]) => {
        const { Instant, Now } = temporal() as TemporalApi;
        const time = Instant.fromEpochMilliseconds(now).toZonedDateTimeISO(
          zone ?? Now.timeZoneId(),
        );
        return convert ? time[convert]?.() : time;
      },
    ),
  ),
  {
    owner: () => Intl.DateTimeFormat.prototype,
    name: "formatToParts",
    inTask: (_, [date = Date.now()], original) => original(date),
  },
];

// `format` is a getter that returns a bound function, which callers keep.
const FORMAT = Object.getOwnPropertyDescriptor(Intl.DateTimeFormat.prototype, "format");
Object.defineProperty(Intl.DateTimeFormat.prototype, "format", {
  get() {
    const format = FORMAT?.get?.call(this);
    return activeTask() ? (date = Date.now()) => format(date) : format;
  },
});

/** `elapsed` counts from the start of the task, because that of the process varies. */
function reading(
  owner: Replacement["owner"],
  name: string,
  // biome-ignore lint/suspicious/noExplicitAny: the arguments of the replaced function
  convert: (now: number, elapsed: number, args: any[]) => unknown,
): Replacement {
  const inTask: Replacement["inTask"] = ({ execution: { clock } }, args, original) => {
    if (!clock) return original(...args);
    const now = clock.read();
    return convert(now, now - clock.startedAt, args);
  };
  return { owner, name, inTask };
}

function dateOf(original: DateConstructor): DateConstructor {
  const now = () => activeTask()?.execution.clock?.read();
  const date: DateConstructor = new Proxy(original, {
    construct(target, args, type) {
      const time = args.length === 0 ? now() : undefined;
      const given = time === undefined ? args : [time];
      return Reflect.construct(target, given, type === date ? target : type);
    },
    apply: () => new date().toString(),
  });
  // Libraries recognize a date by `value.constructor === Date`.
  if (original.prototype.constructor === original) original.prototype.constructor = date;
  return date;
}
