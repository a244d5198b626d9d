// The graph of a task's steps, with pan, zoom and fit.

import type { RefObject } from "preact";
import { useEffect, useMemo, useRef, useState } from "preact/hooks";
import { graphOf } from "../../lib/task/edges";
import type { LiveTrace } from "../../lib/task/follow";
import { stateOf } from "../../lib/task/history";
import type { Layout, Point } from "../../lib/task/layout";
import { Icon, StateIcon } from "../icon";
import { Failure } from "../parts";
import "../../styles/graph.css";

const NODE = { width: 176, height: 46 };
const MARGIN = 24;
/** Larger graphs are unreadable, and their layout would block the page. */
const [STEPS_MAX, EDGES_MAX] = [300, 1500];
const [ZOOM_MIN, ZOOM_MAX, ZOOM_STEP] = [0.02, 2, 1.3];
/** A graph opens at least this large, even if it then needs panning. */
const ZOOM_READABLE = 0.8;
/** A pointer that moves less than this many pixels clicks instead of panning. */
const DRAG_MIN = 4;

interface GraphProps {
  trace: LiveTrace;
  selected: string | undefined;
  linkTo: (step: string) => string;
}

export function Graph({ trace, selected, linkTo }: GraphProps) {
  const isSmall = trace.task.steps.total <= STEPS_MAX;
  const graph = useMemo(() => (isSmall ? graphOf(trace) : undefined), [trace, isSmall]);
  if (graph && graph.edges.length <= EDGES_MAX) {
    return <Canvas {...{ ...graph, selected, linkTo }} isLoading={trace.isLoading} />;
  }
  return (
    <p class="empty surface">
      The graph shows up to {STEPS_MAX} steps and {EDGES_MAX} dependencies. Use the trace instead.
    </p>
  );
}

type CanvasProps = ReturnType<typeof graphOf> & Omit<GraphProps, "trace"> & { isLoading: boolean };

function Canvas({ steps, edges, isLoading, selected, linkTo }: CanvasProps) {
  const frame = useRef<HTMLElement>(null);
  const [layout, setLayout] = useState<Layout>();
  const [error, setError] = useState<Error>();
  const ids = steps.map(({ id }) => id);
  useEffect(() => {
    if (isLoading) return;
    const view = frame.current?.getBoundingClientRect() ?? NODE;
    import("../../lib/task/layout")
      .then(({ layOut }) => setLayout(layOut(ids, edges, NODE, view)))
      .catch(setError);
  }, [JSON.stringify([ids, edges]), isLoading]);
  const { view, zoomBy, fit, reveal, handlers } = useView(frame, layout);
  return (
    // biome-ignore lint/a11y/noNoninteractiveTabindex: the arrow keys pan it
    <section class="graph surface" aria-label="Graph" tabIndex={0} ref={frame} {...handlers}>
      <Failure error={error} />
      {!layout && !error && <p class="empty">Loading…</p>}
      <div
        class="canvas"
        style={{ transform: `translate(${view.x}px, ${view.y}px) scale(${view.zoom})` }}
      >
        <svg width={layout?.width} height={layout?.height} aria-hidden="true">
          <marker
            id="arrow"
            viewBox="0 0 6 6"
            refX="6"
            refY="3"
            markerWidth="5"
            markerHeight="5"
            orient="auto"
          >
            <polygon points="0 0, 6 3, 0 6" />
          </marker>
          {layout?.paths.map((path) => (
            <path key={path} d={path} marker-end="url(#arrow)" />
          ))}
        </svg>
        {steps.map((step) => {
          const centre = layout?.nodes.get(step.id);
          if (!centre) return null;
          const [left, top] = [centre.x - NODE.width / 2, centre.y - NODE.height / 2];
          const box = { left, top, ...NODE };
          return (
            <a
              key={step.id}
              class={`node state-${stateOf(step)}`}
              style={Object.fromEntries(Object.entries(box).map(([name, px]) => [name, `${px}px`]))}
              href={linkTo(step.id)}
              title={step.id}
              draggable={false}
              aria-current={step.id === selected}
              onFocus={() => reveal(centre)}
            >
              <StateIcon name={stateOf(step)} />
              <span class="name">{step.id}</span>
              <small class="name">{step.finally ? `finally · ${step.uses}` : step.uses}</small>
            </a>
          );
        })}
      </div>
      <div class="controls">
        <button type="button" aria-label="Zoom in" onClick={() => zoomBy(ZOOM_STEP)}>
          <Icon name="plus" />
        </button>
        <button type="button" aria-label="Zoom out" onClick={() => zoomBy(1 / ZOOM_STEP)}>
          <Icon name="minus" />
        </button>
        <button type="button" aria-label="Fit" title="Fit" onClick={fit}>
          <Icon name="fit" />
        </button>
      </div>
    </section>
  );
}

interface View extends Point {
  zoom: number;
}

const ARROWS: Record<string, [number, number]> = {
  ArrowLeft: [60, 0],
  ArrowRight: [-60, 0],
  ArrowUp: [0, 60],
  ArrowDown: [0, -60],
};

/** Centres the graph, or aligns its start if it does not fit at `zoomMin`. */
function fitted(frame: HTMLElement | null, layout: Layout | undefined, zoomMin: number): View {
  if (!frame || !layout) return { x: 0, y: 0, zoom: 1 };
  const { clientWidth: width, clientHeight: height } = frame;
  const room = [(width - 2 * MARGIN) / layout.width, (height - 2 * MARGIN) / layout.height];
  const zoom = Math.max(Math.min(...room, 1), zoomMin);
  const [first = { x: 0, y: 0 }] = layout.nodes.values();
  const offset = (space: number, size: number, start: number) =>
    size * zoom <= space ? (space - size * zoom) / 2 : Math.min(MARGIN, space / 2 - start * zoom);
  return {
    x: offset(width, layout.width, first.x),
    y: offset(height, layout.height, first.y),
    zoom,
  };
}

/** The view follows the layout and the frame's size until the user moves it. */
function useView(frame: RefObject<HTMLElement | null>, layout: Layout | undefined) {
  const [moved, setMoved] = useState<View>();
  const [zoomMin, setZoomMin] = useState(ZOOM_READABLE);
  const [, resized] = useState({});
  const dragged = useRef(0);
  useEffect(() => {
    const observer = new ResizeObserver(() => resized({}));
    if (frame.current) observer.observe(frame.current);
    return () => observer.disconnect();
  }, []);
  const view = moved ?? fitted(frame.current, layout, zoomMin);
  const pan = (dx: number, dy: number) =>
    setMoved((last = view) => ({ ...last, x: last.x + dx, y: last.y + dy }));
  const box = () => frame.current?.getBoundingClientRect() ?? new DOMRect();
  const zoomBy = (factor: number, at: Point = { x: box().width / 2, y: box().height / 2 }) =>
    setMoved((last = view) => {
      const zoom = Math.min(Math.max(last.zoom * factor, ZOOM_MIN), ZOOM_MAX);
      const ratio = zoom / last.zoom;
      return { x: at.x - (at.x - last.x) * ratio, y: at.y - (at.y - last.y) * ratio, zoom };
    });
  const fit = () => {
    setZoomMin(ZOOM_MIN);
    setMoved(undefined);
  };
  const reveal = (centre: Point) => {
    const [x, y] = [view.x + centre.x * view.zoom, view.y + centre.y * view.zoom];
    const { width, height } = box();
    if (x < 0 || x > width || y < 0 || y > height) pan(width / 2 - x, height / 2 - y);
  };
  const handlers = {
    onPointerDown: () => {
      dragged.current = 0;
    },
    onPointerMove: ({ buttons, movementX, movementY, pointerId }: PointerEvent) => {
      if (buttons !== 1) return;
      dragged.current += Math.hypot(movementX, movementY);
      if (dragged.current < DRAG_MIN) return;
      // Capturing also keeps the drag from ending in a click on a node.
      frame.current?.setPointerCapture(pointerId);
      pan(movementX, movementY);
    },
    // A pinch on a touchpad arrives with `ctrlKey`. A plain wheel scrolls the page.
    onWheel: (event: WheelEvent) => {
      if (!event.ctrlKey && !event.metaKey) return;
      event.preventDefault();
      const factor = Math.exp(-Math.max(Math.min(event.deltaY, 25), -25) / 100);
      zoomBy(factor, { x: event.clientX - box().x, y: event.clientY - box().y });
    },
    onKeyDown: (event: KeyboardEvent) => {
      const arrow = ARROWS[event.key];
      if (!arrow) return;
      event.preventDefault();
      pan(...arrow);
    },
  };
  return { view, zoomBy, fit, reveal, handlers };
}
