// Loads the child tasks that are expanded in a trace.

import { useEffect, useState } from "preact/hooks";
import { client, entriesOf, type Schemas, unwrap } from "../api";
import { useUpdated } from "../live";
import { POLL_MS } from "./follow";
import { readTask, type Trace, TraceCache } from "./reader";
import { useReload } from "./reload";

/** Each child task costs a request for its times. */
const CHILDREN_AT_ONCE = 25;
/** A task with up to this many child tasks opens with them expanded. */
const EXPANDED_MAX = 3;

export interface Branch {
  children: Schemas["TaskView"][];
  more: boolean;
}

export interface Tree {
  /** The child tasks of expanded steps, by `TASK/STEP`. */
  branches: Map<string, Branch>;
  /** Expanded child tasks, by ID. */
  traces: Map<string, Trace>;
}

/** The rows that the user has expanded or collapsed, by key. 0 is collapsed; more is a page count. */
export type Expansion = ReadonlyMap<string, number>;

/** Returns a function that tells how many pages of a step's child tasks are shown. */
export function pagesShown({ task, steps }: Trace, expansion: Expansion) {
  const total = steps.reduce((sum, step) => sum + (step.children?.total ?? 0), 0);
  return (step: string) => expansion.get(`${task.id}/${step}`) ?? Number(total <= EXPANDED_MAX);
}

/** An only child is expanded with its step. */
export function isExpanded(child: string, branch: Branch, expansion: Expansion): boolean {
  return (expansion.get(child) ?? Number(branch.children.length === 1)) > 0;
}

class TreeReader {
  private readonly cache = new TraceCache();
  private readonly tasks = new Map<string, Schemas["TaskView"]>();

  async read(root: Trace, expansion: Expansion, selected: string | undefined): Promise<Tree> {
    const tree: Tree = { branches: new Map(), traces: new Map() };
    await this.descend(tree, root, expansion);
    if (selected && !tree.traces.has(selected)) {
      tree.traces.set(selected, await this.cache.read(await readTask(selected)));
    }
    return tree;
  }

  private async descend(tree: Tree, trace: Trace, expansion: Expansion): Promise<void> {
    const pagesOf = pagesShown(trace, expansion);
    for (const step of trace.steps.filter(({ id, children }) => children && pagesOf(id) > 0)) {
      const branch = await this.readBranch(trace.task.id, step.id, pagesOf(step.id));
      tree.branches.set(`${trace.task.id}/${step.id}`, branch);
      for (const child of branch.children.filter(({ id }) => isExpanded(id, branch, expansion))) {
        const below = await this.cache.read(child);
        tree.traces.set(child.id, below);
        await this.descend(tree, below, expansion);
      }
    }
  }

  private async readBranch(id: string, step: string, pages: number): Promise<Branch> {
    const readPage = async (cursor: { cursor?: string }) => {
      const params = { path: { id, step }, query: { limit: CHILDREN_AT_ONCE, ...cursor } };
      const page = await unwrap(client.GET("/v1/tasks/{id}/steps/{step}/children", { params }));
      return { entries: page.children, next: page.next_cursor };
    };
    const { entries, more } = await entriesOf(pages * CHILDREN_AT_ONCE, readPage, pages);
    const children = await Promise.all(entries.map((child) => this.readChild(child)));
    return { children: children.filter((child) => child !== undefined), more };
  }

  /** Returns undefined for a detached task that has been deleted, or that the user cannot view. */
  private async readChild({ id, state }: Schemas["ChildView"]) {
    const known = this.tasks.get(id);
    if (known?.ended_at && known.state === state) return known;
    const { data } = await client.GET("/v1/tasks/{id}", { params: { path: { id } } });
    if (data) this.tasks.set(id, data);
    return data;
  }
}

const EMPTY: Tree = { branches: new Map(), traces: new Map() };

/** `selected` is a child task that is loaded even if its row is hidden. */
export function useTree(root: Trace, expansion: Expansion, selected: string | undefined) {
  const [reader] = useState(() => new TreeReader());
  const read = () => reader.read(root, expansion, selected);
  const {
    value = EMPTY,
    error,
    reload,
  } = useUpdated(`${root.task.id} tree`, read, {
    affectedBy: ({ id }, tree) => tasksIn(tree).some((task) => task.id === id),
    gapMs: 500,
  });
  useReload(reload, [root.steps, expansion, selected]);
  useEffect(() => {
    // A claim causes no update.
    if (!tasksIn(value).some((task) => task.steps.ready)) return;
    const timer = setTimeout(reload, POLL_MS);
    return () => clearTimeout(timer);
  }, [value]);
  return { tree: value, error, reload };
}

function tasksIn({ branches, traces }: Tree): Schemas["TaskView"][] {
  const listed = [...branches.values()].flatMap(({ children }) => children);
  return [...listed, ...[...traces.values()].map(({ task }) => task)];
}
