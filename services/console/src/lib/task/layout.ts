// Lays out a graph with dagre. A separate chunk, loaded when the graph is opened.

import { graphlib, layout } from "@dagrejs/dagre";

export interface Point {
  x: number;
  y: number;
}

export interface Size {
  width: number;
  height: number;
}

export interface Layout extends Size {
  /** The centre of each node. */
  nodes: Map<string, Point>;
  /** The SVG path of each edge. */
  paths: string[];
}

/** Lays out from left to right, unless the graph fits `view` much better from top to bottom. */
export function layOut(ids: string[], edges: [string, string][], node: Size, view: Size): Layout {
  const zoom = ({ width, height }: Size) => Math.min(view.width / width, view.height / height, 1);
  const across = layOutAlong("x", ids, edges, node);
  if (zoom(across) > 0.8) return across;
  const down = layOutAlong("y", ids, edges, node);
  return zoom(down) > zoom(across) * 1.1 ? down : across;
}

function layOutAlong(
  axis: "x" | "y",
  ids: string[],
  edges: [string, string][],
  node: Size,
): Layout {
  const graph = new graphlib.Graph();
  const isAcross = axis === "x";
  graph.setGraph({ rankdir: isAcross ? "LR" : "TB", nodesep: 18, ranksep: isAcross ? 48 : 30 });
  for (const id of ids) graph.setNode(id, { ...node });
  // dagre places siblings in the reverse order of their edges.
  for (const [from, to] of edges.toReversed()) graph.setEdge(from, to, {});
  layout(graph);
  const nodes = new Map<string, Point>(ids.map((id) => [id, graph.node(id)]));
  const half = (isAcross ? node.width : node.height) / 2;
  const shifted = (point: Point, by: number) => ({ ...point, [axis]: point[axis] + by });
  const paths = edges.map(([from, to]) => {
    // An edge has a point in each rank that it crosses, and one between any two ranks.
    const bends = (graph.edge(from, to).points as Point[]).slice(1, -1);
    const lanes = bends.filter((_, index) => index % 2 === 1);
    const start = shifted(graph.node(from), half);
    const stops = lanes.flatMap((lane) => [shifted(lane, -half), shifted(lane, half)]);
    let previous: Point = start;
    const curves = [...stops, shifted(graph.node(to), -half)].map((point) => {
      const pull = (point[axis] - previous[axis]) / 2;
      const controls = [shifted(previous, pull), shifted(point, -pull), point];
      previous = point;
      return `C${controls.map(({ x, y }) => `${x} ${y}`).join(" ")}`;
    });
    return `M${start.x} ${start.y}${curves.join("")}`;
  });
  const { width = 0, height = 0 } = graph.graph();
  return { nodes, paths, width, height };
}
