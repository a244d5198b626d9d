// The task list. Filters are stored in the URL, so that views can be shared.

import { useEffect, useRef, useState } from "preact/hooks";
import { useLocation } from "preact-iso";
import { EmptyState, Loading, PageHeading } from "../components/page";
import { Failure, useTitle } from "../components/parts";
import { FilterBar, StateTabs } from "../components/task-filters";
import { TaskTable } from "../components/task-table";
import { type BulkAction, BulkDialog } from "../dialogs/bulk";
import { client, entriesOf, type Schemas, unwrap } from "../lib/api";
import type { Selection } from "../lib/bulk";
import { useUpdated } from "../lib/live";
import { linkTo } from "../lib/router";
import { bulkFilterOf, filterOf, type ListFilter, queryOf } from "../lib/task-filter";

type Task = Schemas["TaskView"];

/** Enough to fill a window, so that the first view is fast and small. */
const FIRST = 50;
const PAGE = 200;

export function Tasks() {
  useTitle("Tasks");
  const { query, route } = useLocation();
  const filter = filterOf(query);
  const { value, isStale, error, reload, showMore } = useTasks(filter);
  const tasks = value?.entries ?? [];
  const selection = useSelection(filter, tasks);
  const [opened, setOpened] = useState<{ action: BulkAction; selection: Selection }>();
  const closeDialog = (hasRun: boolean) => {
    setOpened(undefined);
    if (!hasRun) return;
    selection.clear();
    reload();
  };
  const change = (changes: ListFilter) => route(linkTo("/", { ...filter, ...changes }), true);
  return (
    <>
      <PageHeading title="Tasks" />
      <StateTabs filter={filter} />
      <FilterBar filter={filter} onChange={change} />
      <Failure error={error} />
      {!value && !error && <Loading />}
      {tasks.length > 0 && (
        <TaskTable {...{ tasks, isStale }} isSelected={selection.has} onSelect={selection.set} />
      )}
      {value && tasks.length === 0 && !isStale && <NoTasks filter={filter} more={value.more} />}
      <div class="list-end">
        {value?.more && (
          <button type="button" onClick={showMore}>
            Show more
          </button>
        )}
      </div>
      <SelectionBar
        selection={selection}
        canWiden={value?.more === true && bulkFilterOf(filter) !== undefined}
        onAction={(action) => setOpened({ action, selection: selection.capture() })}
      />
      {opened && <BulkDialog {...opened} onClose={closeDialog} />}
    </>
  );
}

/** Reads the list. The rows of the previous filter remain until the new ones arrive. */
function useTasks(filter: ListFilter) {
  const key = JSON.stringify(filter);
  const [wanted, setWanted] = useState({ key, pages: 0 });
  const pages = wanted.key === key ? wanted.pages : 0;
  const { value, error, reload } = useUpdated(key, () => read(filter, pages));
  useEffect(() => void (pages > 0 && reload()), [pages, reload]);
  const previous = useRef(value);
  if (value || error) previous.current = value;
  const showMore = () => setWanted({ key, pages: pages + 1 });
  return { value: previous.current, isStale: !value, error, reload, showMore };
}

function read(filter: ListFilter, pages: number) {
  const enough = pages === 0 ? FIRST : pages * PAGE;
  const parameters = { ...queryOf(filter), limit: Math.min(enough, PAGE) };
  const readPage = async (cursor: { cursor?: string }) => {
    const query = { ...parameters, ...cursor };
    const page = await unwrap(client.GET("/v1/tasks", { params: { query } }));
    return { entries: page.tasks, next: page.next_cursor };
  };
  return entriesOf<Task>(enough, readPage, pages + 1);
}

/** The selected tasks, which stay selected when new ones push them out of the list. */
function useSelection(filter: ListFilter, shown: Task[]) {
  const key = JSON.stringify(filter);
  const none = { key, tasks: new Map<string, Task>(), isAll: false };
  const [state, setState] = useState(none);
  if (state.key !== key) setState(none);
  const { tasks, isAll } = state.key === key ? state : none;
  return {
    size: tasks.size,
    isAll,
    has: (task: Task) => isAll || tasks.has(task.id),
    set(changed: Task[], isSelected: boolean) {
      const next = new Map(isAll ? shown.map((task) => [task.id, task]) : tasks);
      for (const task of changed) {
        if (isSelected) next.set(task.id, task);
        else next.delete(task.id);
      }
      setState({ key, tasks: next, isAll: false });
    },
    widen: () => setState({ key, tasks, isAll: true }),
    clear: () => setState(none),
    capture(): Selection {
      const matching = isAll && bulkFilterOf(filter);
      if (matching) return { filter: matching };
      const current = new Map(shown.map((task) => [task.id, task]));
      return { tasks: [...tasks.values()].map((task) => current.get(task.id) ?? task) };
    },
  };
}

interface SelectionBarProps {
  selection: ReturnType<typeof useSelection>;
  canWiden: boolean;
  onAction: (action: BulkAction) => void;
}

function SelectionBar({ selection, canWiden, onAction }: SelectionBarProps) {
  if (selection.size === 0) return null;
  return (
    <section class="selection-bar" aria-label="Selection">
      <strong role="status">
        {selection.isAll ? "All matching tasks" : selection.size} selected
      </strong>
      {canWiden && !selection.isAll && (
        <button type="button" class="ghost" onClick={selection.widen}>
          Select all matching
        </button>
      )}
      <button type="button" class="ghost" onClick={selection.clear}>
        Clear
      </button>
      <div>
        <button type="button" onClick={() => onAction("retry")}>
          Retry failed steps…
        </button>
        <button type="button" class="danger" onClick={() => onAction("cancel")}>
          Cancel tasks…
        </button>
      </div>
    </section>
  );
}

function NoTasks({ filter, more }: { filter: ListFilter; more: boolean }) {
  if (more) return <EmptyState glyph="search" title="No matches among the most recent tasks" />;
  if (Object.keys(filter).length > 0) {
    return (
      <EmptyState glyph="search" title="No tasks match these filters">
        <a href="/">Show all tasks</a>
      </EmptyState>
    );
  }
  return (
    <EmptyState glyph="tasks" title="No tasks yet">
      Start one from your code, or <a href="/submit">submit a plan</a>. It will appear here.
    </EmptyState>
  );
}
