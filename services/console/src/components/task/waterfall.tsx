// The trace view: a waterfall of steps and child tasks. Only the rows near the viewport exist.

import type { RefObject } from "preact";
import { useEffect, useLayoutEffect, useMemo, useRef, useState } from "preact/hooks";
import { useLocation } from "preact-iso";
import type { Expansion, Tree } from "../../lib/task/children";
import type { LiveTrace } from "../../lib/task/follow";
import { matching, type Row, rowsOf } from "../../lib/task/rows";
import { type Interval, idlePeriods, Scale } from "../../lib/task/scale";
import { duration, span } from "../../lib/text";
import { percent, placeOf, ROW_HEIGHT, WaterfallRow } from "./waterfall-row";
import "../../styles/trace.css";

/** The rows that are rendered beyond each edge of the viewport. */
const OVERSCAN = 10;
/** Shorter traces are rendered whole, so that the browser can search and print them. */
const RENDERED_WHOLE_MAX = 100;
/** The height of the toolbar and axis, which cover the top of the viewport. */
const HEAD_HEIGHT = 80;
const TICK_SPACING_PX = 64;
/** As a share of the axis, so that a narrow one still has ticks. */
const TICK_SPACING_MAX = 0.34;
const GAP_LABEL_PX = 42;
const LEGEND = { ran: "Step", model: "Model", failed: "Failed", queued: "Queued", held: "Waiting" };

interface WaterfallProps {
  trace: LiveTrace;
  tree: Tree;
  expansion: Expansion;
  now: number;
  /** The key of the selected row. */
  selected: string | undefined;
  linkTo: (task: string, step: string) => string;
  onExpand: (key: string, pages: number) => void;
}

export function Waterfall(props: WaterfallProps) {
  const { trace, tree, expansion, now, selected, linkTo, onExpand } = props;
  const [filter, setFilter] = useState("");
  const [isZoomed, setZoomed] = useState(false);
  const [isLinear, setLinear] = useState(false);
  const [width, setWidth] = useState(600);
  const all = useMemo(() => rowsOf(trace, tree, expansion), [trace, tree, expansion]);
  const rows = useMemo(() => matching(all, filter), [all, filter]);
  const list = useRef<HTMLOListElement>(null);
  const [top, bottom] = useVisibleRange(list);
  const onKeyDown = useSelection(list, rows, selected, linkTo);

  const origin = Date.parse(trace.task.created_at);
  const zoomed = isZoomed ? extentOf(rows.slice(top, bottom), now) : undefined;
  const [from, to] = zoomed ?? [origin, Math.max(now, origin + 1)];
  const gaps = useMemo(() => idlePeriods([from, to], busyIn(all, now)), [all, from, to, now]);
  const scale = useMemo(() => new Scale([from, to], isLinear ? [] : gaps), [gaps, isLinear]);
  const ticks = scale.ticks(origin, Math.min(TICK_SPACING_PX / width, TICK_SPACING_MAX));
  const count = rows.length;
  const overscan = count <= RENDERED_WHOLE_MAX ? count : OVERSCAN;
  const first = Math.max(Math.min(top, count - 1) - overscan, 0);
  return (
    <section class="trace surface" aria-label="Trace" aria-busy={trace.isLoading}>
      <div class="trace-head">
        <div class="toolbar">
          <input
            type="search"
            aria-label="Filter steps"
            placeholder="Filter steps"
            title="Matches the name, handler, state and error"
            value={filter}
            onInput={(event) => setFilter(event.currentTarget.value)}
          />
          <Legend />
          {gaps.length > 0 && (
            <button type="button" aria-pressed={!isLinear} onClick={() => setLinear(!isLinear)}>
              Collapse waits
            </button>
          )}
          <button type="button" aria-pressed={isZoomed} onClick={() => setZoomed(!isZoomed)}>
            Zoom to visible
          </button>
        </div>
        <Axis {...{ scale, ticks, width }} onResize={setWidth} />
      </div>
      <Grid scale={scale} ticks={ticks} />
      <ol
        class="rows"
        ref={list}
        style={{ height: `${count * ROW_HEIGHT}px` }}
        onKeyDown={onKeyDown}
      >
        {rows.slice(first, bottom + overscan).map((row, offset) => (
          <WaterfallRow
            key={row.key}
            {...{ row, index: first + offset, count, scale, now, expansion, linkTo, onExpand }}
            isSelected={row.key === selected}
          />
        ))}
      </ol>
      {count === 0 && <p class="empty">{trace.isLoading ? "Loading…" : "No steps match."}</p>}
    </section>
  );
}

function Legend() {
  return (
    <div class="legend" aria-hidden="true">
      {Object.entries(LEGEND).map(([kind, name]) => (
        <span key={kind}>
          <i class={`swatch ${kind}`} /> {name}
        </span>
      ))}
    </div>
  );
}

interface GridProps {
  scale: Scale;
  ticks: ReturnType<Scale["ticks"]>;
}

/** The lines and collapsed periods behind the bars. */
function Grid({ scale, ticks }: GridProps) {
  return (
    <div class="grid">
      <div class="lane">
        {ticks.map(({ at, label }) => (
          <i key={label} class="tick" style={{ left: percent(at) }} />
        ))}
        {scale.gaps.map(([from, to]) => (
          <i key={from} class="gap" style={placeOf(scale, from, to)} />
        ))}
      </div>
    </div>
  );
}

function Axis(props: GridProps & { width: number; onResize: (width: number) => void }) {
  const { scale, ticks, width, onResize } = props;
  const element = useRef<HTMLDivElement>(null);
  useLayoutEffect(() => {
    const observer = new ResizeObserver(([entry]) => onResize(entry?.contentRect.width || 600));
    if (element.current) observer.observe(element.current);
    return () => observer.disconnect();
  }, []);
  return (
    <div class="columns">
      <span>Step</span>
      <span class="figure">Duration</span>
      <span class="figure cost">Cost</span>
      <div class="axis" ref={element}>
        {ticks.map(({ at, label }) => (
          <span key={label} class="tick" style={{ left: percent(at) }}>
            {label}
          </span>
        ))}
        {scale.gaps.map(([from, to]) => (
          <span
            key={from}
            class="gap"
            style={placeOf(scale, from, to)}
            title={`Idle for ${duration(to - from)}`}
          >
            {(scale.at(to) - scale.at(from)) * width > GAP_LABEL_PX
              ? span(to - from)
                  .split(" ", 2)
                  .join(" ")
              : "⋯"}
          </span>
        ))}
      </div>
    </div>
  );
}

/** Returns the indexes of the first row in the viewport and of the first row below it. */
function useVisibleRange(list: RefObject<HTMLElement | null>): Interval {
  const [range, setRange] = useState<Interval>([0, 30]);
  const measure = () => {
    const above = -(list.current?.getBoundingClientRect().top ?? 0);
    const top = Math.max(Math.floor((above + HEAD_HEIGHT) / ROW_HEIGHT), 0);
    const bottom = Math.max(Math.ceil((above + innerHeight) / ROW_HEIGHT), 1);
    setRange((last) => (last[0] === top && last[1] === bottom ? last : [top, bottom]));
  };
  useLayoutEffect(() => {
    // The body resizes when content above the list appears or disappears.
    const observer = new ResizeObserver(measure);
    observer.observe(document.body);
    addEventListener("scroll", measure, { passive: true });
    addEventListener("resize", measure);
    return () => {
      observer.disconnect();
      removeEventListener("scroll", measure);
      removeEventListener("resize", measure);
    };
  }, []);
  return range;
}

/** Keeps the selected row in view, and returns a handler that moves it with the arrow keys. */
function useSelection(
  list: RefObject<HTMLElement | null>,
  rows: Row[],
  selected: string | undefined,
  linkTo: WaterfallProps["linkTo"],
) {
  const { route } = useLocation();
  const index = useMemo(() => rows.findIndex(({ key }) => key === selected), [rows, selected]);
  useEffect(() => {
    if (!list.current || index < 0) return;
    const top = list.current.getBoundingClientRect().top + index * ROW_HEIGHT;
    if (top < HEAD_HEIGHT || top + ROW_HEIGHT > innerHeight) scrollBy(0, top - innerHeight / 2);
    if (list.current.contains(document.activeElement)) {
      list.current
        .querySelector<HTMLElement>("[aria-current=true]")
        ?.focus({ preventScroll: true });
    }
  }, [selected, index < 0]);
  return (event: KeyboardEvent) => {
    if (event.key !== "ArrowDown" && event.key !== "ArrowUp") return;
    const ahead =
      event.key === "ArrowDown" ? rows.slice(index + 1) : rows.slice(0, index).reverse();
    const next = ahead.find((row) => row.kind === "step");
    event.preventDefault();
    if (next) route(linkTo(next.task, next.step.id), true);
  };
}

/** Returns the times at which work was done. A child task counts unless its steps are shown. */
function busyIn(rows: Row[], now: number): Interval[] {
  return rows.flatMap((row) => {
    if (row.kind === "step" && row.isFunction && row.isOpen) return [];
    const isWork = (kind: string) =>
      /^(ran|failed)$/.test(kind) || (kind === "children" && !row.isOpen);
    return row.spans
      .filter(({ kind }) => isWork(kind))
      .map(({ from, to = now }): Interval => [from, to]);
  });
}

/** Returns the time that the rows cover, ignoring those that only enclose others. */
function extentOf(rows: Row[], now: number): Interval | undefined {
  const spans = rows.flatMap((row) => (row.isOpen ? [] : row.spans));
  if (spans.length === 0) return undefined;
  const from = spans.reduce((least, span) => Math.min(least, span.from), Infinity);
  return [from, spans.reduce((most, { to = now }) => Math.max(most, to), from + 1)];
}
