// Line icons on a 16-pixel grid. They are decorative, so their control needs its own label.

const CIRCLE = "M8 2a6 6 0 1 0 0 12A6 6 0 0 0 8 2";
const PATHS = {
  check: "M3.5 8.5l3 3 6-7",
  chevron: "M6 4l4 4-4 4",
  close: "M4 4l8 8M12 4l-8 8",
  copy: "M6 6h7.5v7.5H6zM3 10h-.5V2.5H10V3",
  fit: "M2.5 6V2.5H6M10 2.5h3.5V6M13.5 10v3.5H10M6 13.5H2.5V10",
  fork: "M4.5 2.5v11M11.5 2.5V5c0 3.5-7 2-7 5.5",
  minus: "M3.5 8h9",
  plus: "M3.5 8h9M8 3.5v9",
  rewind: "M5.5 3l-3 3 3 3M2.5 6H10a3.5 3.5 0 0 1 0 7H7",
  done: `${CIRCLE}M5.5 8.2l1.8 1.8 3.2-3.7`,
  error: `${CIRCLE}M6 6l4 4M10 6l-4 4`,
  running: "M14 8a6 6 0 1 1-6-6",
  waiting: `${CIRCLE}M8 5v3.2l2 1.3`,
  stopped: `${CIRCLE}M5.5 8h5`,
  pending: CIRCLE,
};

type Name = keyof typeof PATHS;

export function Icon({ name }: { name: Name }) {
  return (
    <svg class={`icon icon-${name}`} viewBox="0 0 16 16" aria-hidden="true">
      <path d={PATHS[name]} />
    </svg>
  );
}

const STATE_ICONS: Record<string, Name> = {
  succeeded: "done",
  completed: "done",
  failed: "error",
  blocked: "error",
  running: "running",
  retrying: "waiting",
  waiting: "waiting",
  cancelling: "waiting",
  skipped: "stopped",
  cancelled: "stopped",
  withdrawn: "rewind",
};

/** A state as a coloured shape, for places where the word does not fit. */
export function StateIcon({ name }: { name: string }) {
  return (
    <span class={`mark state-${name}`} role="img" aria-label={name} title={name}>
      <Icon name={STATE_ICONS[name] ?? "pending"} />
    </span>
  );
}
