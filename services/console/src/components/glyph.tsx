// Decorative line icons for the navigation and list pages.

const EYE = "M1.5 8C3 5 5.3 3.5 8 3.5S13 5 14.5 8C13 11 10.7 12.5 8 12.5S3 11 1.5 8z";
const PATHS = {
  tasks: "M6 4h8M6 8h8M6 12h8M2.5 4h.01M2.5 8h.01M2.5 12h.01",
  inbox: "M2 9l1.8-5.5h8.4L14 9v4H2zM2 9h3.5l1 1.7h3l1-1.7H14",
  workers: "M2.5 2.5h11v4.5h-11zM2.5 9h11v4.5h-11zM5 4.75h.01M5 11.25h.01",
  schedules: "M8 2a6 6 0 100 12A6 6 0 008 2zM8 5v3.2l2 1.3",
  conversations: "M2.5 3h11v8H8l-3 2.5V11H2.5z",
  events: "M9 2L3.5 9h4L7 14l5.5-7h-4z",
  report: "M2.5 2.5v11h11M6 11V8M9 11V5M12 11V7",
  plus: "M8 3.5v9M3.5 8h9",
  search: "M7 2.5a4.5 4.5 0 100 9 4.5 4.5 0 000-9zM10.5 10.5l3 3",
  filter: "M2.5 4h11M4.5 8h7M6.5 12h3",
  check: "M8 2a6 6 0 100 12A6 6 0 008 2zM5.5 8.2l1.8 1.8 3.2-3.7",
  shown: `${EYE}M8 6a2 2 0 100 4 2 2 0 000-4z`,
  hidden: `${EYE}M3 13.5l10-11`,
  back: "M9.5 3.5L5 8l4.5 4.5",
};

export type GlyphName = keyof typeof PATHS;

export function Glyph({ name }: { name: GlyphName }) {
  return (
    <svg class="glyph" viewBox="0 0 16 16" aria-hidden="true">
      <path d={PATHS[name]} />
    </svg>
  );
}
