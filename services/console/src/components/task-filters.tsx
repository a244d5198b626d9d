// The state tabs and the filter bar of the task list.

import { useState } from "preact/hooks";
import { client, unwrap } from "../lib/api";
import { useUpdated } from "../lib/live";
import { linkTo } from "../lib/router";
import { ANSWERABLE_REASONS, type ListFilter, PERIODS, queryOf } from "../lib/task-filter";
import { sentence } from "../lib/text";
import { Glyph } from "./glyph";
import { DateFilter, SelectFilter, TextFilter } from "./page";

const STATES = [
  "running",
  "waiting",
  "blocked",
  "queued",
  "completed",
  "failed",
  "cancelling",
  "cancelled",
];
const REASONS: [string, string][] = [
  ["", "Hold reason"],
  ["any", "Any hold"],
  ...[...ANSWERABLE_REASONS, "signal", "timer", "task"].map((it): [string, string] => [
    it,
    sentence(it),
  ]),
];
const CREATED: [string, string][] = [
  ["", "Any time"],
  ...Object.entries(PERIODS).map(([value, { label }]): [string, string] => [value, label]),
  ["custom", "Custom range"],
];

export function StateTabs({ filter }: { filter: ListFilter }) {
  const { state: current = "", ...others } = filter;
  const read = () => unwrap(client.GET("/v1/tasks/counts", { params: { query: queryOf(others) } }));
  const { value } = useUpdated(JSON.stringify(others), read);
  const tab = (state: string) => {
    const counts = value?.states.filter((count) => !state || count.state === state);
    const total = counts?.reduce((sum, { count }) => sum + count, 0);
    const isExact = counts?.every(({ exact }) => exact);
    // A passing state, which would rarely have any tasks.
    if (state === "cancelling" && !total && current !== state) return null;
    return (
      <li key={state}>
        <a
          href={linkTo("/", { ...others, state })}
          class={state && total ? `state-${state}` : ""}
          aria-current={state === current ? "true" : undefined}
        >
          {state ? sentence(state) : "All"}{" "}
          <span>{counts ? `${total?.toLocaleString("en")}${isExact ? "" : "+"}` : "–"}</span>
        </a>
      </li>
    );
  };
  return (
    <ul class="state-tabs" aria-label="Tasks by state">
      {["", ...STATES].map(tab)}
    </ul>
  );
}

interface FilterBarProps {
  filter: ListFilter;
  onChange: (changes: ListFilter) => void;
}

export function FilterBar({ filter, onChange }: FilterBarProps) {
  const { state, text, ...advanced } = filter;
  const [isOpen, setOpen] = useState(Object.keys(advanced).length > 0);
  const field = (name: string, label: string) => ({
    label,
    value: filter[name],
    onValue: (value: string) => onChange({ [name]: value }),
  });
  const created = filter.created ?? (filter.from || filter.to ? "custom" : "");
  return (
    // biome-ignore lint/a11y/useSemanticElements: `search` is too new for some browsers
    <div class="filter-bar" role="search">
      <TextFilter isSearch {...field("text", "Search ID, goal or labels")} />
      <button type="button" aria-expanded={isOpen} onClick={() => setOpen(!isOpen)}>
        <Glyph name="filter" />
        Filters
      </button>
      <div class="more-filters">
        <TextFilter {...field("kind", "Kind")} />
        <TextFilter {...field("owner", "Owner")} isComplete={(it) => !it.endsWith(":")} />
        <TextFilter {...field("label", "Label (key=value)")} isComplete={(it) => /=./.test(it)} />
        <SelectFilter {...field("waiting", "Hold reason")} choices={REASONS} />
        <SelectFilter
          label="Created"
          value={created}
          choices={CREATED}
          onValue={(choice) => onChange({ created: choice, from: "", to: "" })}
        />
        {created === "custom" && (
          <>
            <DateFilter {...field("from", "From")} />
            <DateFilter {...field("to", "To")} />
          </>
        )}
        {(text || Object.keys(advanced).length > 0) && (
          <a href={linkTo("/", { state })}>Clear filters</a>
        )}
      </div>
    </div>
  );
}
