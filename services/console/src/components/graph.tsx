// The dependency graph of a task's steps.

import type { Schemas } from "../lib/api";
import { words } from "../lib/text";

type Step = Schemas["StepView"];

const WIDTH = 168;
const HEIGHT = 44;
const GAP_X = 44;
const GAP_Y = 14;
/** Larger graphs are unreadable, so only the list is shown. */
const STEPS_MAX = 100;

interface Place {
  step: Step;
  x: number;
  y: number;
}

/** Places each step in the column after its last dependency, with `finally` steps at the end. */
export function layout(steps: Step[]): Map<string, Place> {
  const byId = new Map(steps.map((step) => [step.id, step]));
  const columns = new Map<string, number>();
  const columnOf = (step: Step): number => {
    const known = columns.get(step.id);
    if (known !== undefined) return known;
    columns.set(step.id, 0); // what needs itself does not get this far, but must not hang the page
    const needed = (step.needs ?? []).flatMap((id) => byId.get(id) ?? []);
    const column = Math.max(-1, ...needed.map(columnOf)) + 1;
    columns.set(step.id, column);
    return column;
  };
  const last = Math.max(-1, ...steps.filter((step) => !step.finally).map(columnOf));
  const rows = new Map<number, number>();
  return new Map(
    steps.map((step) => {
      const column = columnOf(step) + (step.finally ? last + 1 : 0);
      const row = rows.get(column) ?? 0;
      rows.set(column, row + 1);
      return [step.id, { step, x: column * (WIDTH + GAP_X), y: row * (HEIGHT + GAP_Y) }];
    }),
  );
}

interface GraphProps {
  steps: Step[];
  selected: string | undefined;
  linkTo: (step: string) => string;
}

export function Graph({ steps, selected, linkTo }: GraphProps) {
  if (steps.length < 2 || steps.length > STEPS_MAX) return null;
  const places = [...layout(steps).values()];
  const at = new Map(places.map((place) => [place.step.id, place]));
  const width = Math.max(...places.map(({ x }) => x)) + WIDTH;
  const height = Math.max(...places.map(({ y }) => y)) + HEIGHT;
  const lines = places.flatMap((to) =>
    (to.step.needs ?? []).flatMap((id) => {
      const from = at.get(id);
      return from ? [{ key: `${id} ${to.step.id}`, from, to }] : [];
    }),
  );
  return (
    // biome-ignore lint/a11y/noNoninteractiveTabindex: a region that scrolls needs the keyboard
    <section class="graph" aria-label="Step dependencies" tabIndex={0}>
      <svg width={width + 4} height={height + 4} viewBox={`-2 -2 ${width + 4} ${height + 4}`}>
        <title>Step dependencies</title>
        {lines.map(({ key, from, to }) => (
          <path key={key} d={curve(from, to)} />
        ))}
        {places.map(({ step, x, y }) => (
          <a
            key={step.id}
            href={linkTo(step.id)}
            class={`node state-${step.state}`}
            aria-current={step.id === selected}
          >
            <rect x={x} y={y} width={WIDTH} height={HEIGHT} rx={7} />
            <text x={x + 12} y={y + 18}>
              {fitted(step.id)}
            </text>
            <text x={x + 12} y={y + 34} class="quiet">
              {words(step.state)} · {fitted(step.uses, 12)}
            </text>
          </a>
        ))}
      </svg>
    </section>
  );
}

function curve(from: Place, to: Place): string {
  const [x1, y1, x2, y2] = [from.x + WIDTH, from.y + HEIGHT / 2, to.x, to.y + HEIGHT / 2];
  const bend = GAP_X / 2;
  return `M${x1} ${y1} C${x1 + bend} ${y1} ${x2 - bend} ${y2} ${x2} ${y2}`;
}

function fitted(text: string, letters = 19): string {
  return text.length > letters ? `${text.slice(0, letters - 1)}…` : text;
}
