// The inbox: holds that the signed-in user can answer. Approvals come first, and identical holds
// share a row.

import type { ComponentChildren } from "preact";
import { useEffect, useLayoutEffect, useRef, useState } from "preact/hooks";
import { useLocation } from "preact-iso";
import { Glyph } from "../components/glyph";
import { Hold } from "../components/hold";
import {
  Age,
  EmptyState,
  Loading,
  PageHeading,
  SelectFilter,
  TextFilter,
} from "../components/page";
import { Failure, useTitle } from "../components/parts";
import { HoldMessage } from "../components/server-message";
import { TaskName } from "../components/task-name";
import { BulkDialog } from "../dialogs/bulk";
import type { HoldGroup } from "../lib/bulk";
import { type InboxGroup, type InboxItem, idOf, useInbox, useSelection } from "../lib/inbox";
import { answerKeys, useKeys } from "../lib/inbox-keys";
import { useNow } from "../lib/live";
import { linkTo } from "../lib/router";
import { requestKey } from "../lib/shown-holds";
import { ANSWERABLE_REASONS } from "../lib/task-filter";
import { json, sentence } from "../lib/text";

const SUMMARY_CHARS_MAX = 200;

const PAGE = 100;
const REASONS: [string, string][] = [
  ["", "All reasons"],
  ...ANSWERABLE_REASONS.map((reason): [string, string] => [reason, sentence(reason)]),
];

export function Inbox() {
  useTitle("Inbox");
  const { query, route } = useLocation();
  const { text, waiting } = query;
  const filter = { ...(text && { text }), ...(waiting && { waiting }) };
  const [enough, setEnough] = useState(PAGE);
  const { value, error, reload } = useInbox(filter, enough);
  useEffect(() => void (enough > PAGE && reload()), [enough, reload]);
  const search = useRef<HTMLInputElement>(null);
  const change = (changes: object) => route(linkTo("/inbox", { ...filter, ...changes }), true);
  return (
    <div class="inbox">
      <PageHeading title="Inbox">
        {/* biome-ignore lint/a11y/useSemanticElements: `search` is too new for some browsers */}
        <div class="filter-bar" role="search">
          <TextFilter
            isSearch
            inputRef={search}
            label="Search ID, goal or labels"
            value={text}
            onValue={(text) => change({ text })}
          />
          <SelectFilter
            label="Hold reason"
            value={waiting}
            choices={REASONS}
            onValue={(waiting) => change({ waiting })}
          />
        </div>
      </PageHeading>
      <Failure error={error} />
      {!value && !error && <Loading />}
      {value && (
        <Items
          entries={value.entries}
          filter={filter}
          onChange={reload}
          onSearch={() => search.current?.focus()}
          onMore={value.more ? () => setEnough(enough + PAGE) : undefined}
        />
      )}
    </div>
  );
}

function NoItems({ isFiltered }: { isFiltered: boolean }) {
  if (isFiltered) return <EmptyState glyph="search" title="No matching items" />;
  return (
    <EmptyState glyph="check" title="Your inbox is empty">
      Approvals, questions and failures that need your answer appear here.
    </EmptyState>
  );
}

interface ItemsProps {
  entries: InboxItem[];
  filter: Record<string, string>;
  onChange: () => void;
  onSearch: () => void;
  onMore: (() => void) | undefined;
}

/** Holds the selection and its open form, and changes them from the keyboard. */
function useItems({ entries, filter, onSearch }: ItemsProps) {
  const { query, route } = useLocation();
  const selection = useSelection(entries, query.item);
  const { rows, at, shown } = selection;
  const request = shown && requestKey(shown.item);
  const [opened, setOpened] = useState<{ request: string | undefined; name: string | undefined }>();
  const form = opened?.request === request ? opened?.name : undefined;
  const onForm = (name: string | undefined) => setOpened({ request, name });
  useLayoutEffect(() => setOpened(undefined), [request]);
  const list = useRef<HTMLOListElement>(null);
  const hrefOf = (item: InboxItem) => linkTo("/inbox", { ...filter, item: idOf(item) });
  const focusRow = (index: number) => list.current?.querySelectorAll("a")[index]?.focus();
  const moveTo = (wanted: number) => () => {
    const index = Math.max(Math.min(wanted, rows.length - 1), 0);
    const row = rows[index];
    if (row && (index !== at || !shown)) route(hrefOf(row), true);
    focusRow(index);
  };
  const [next, previous] = [moveTo(shown ? at + 1 : at), moveTo(at - 1)];
  const hasEnded = shown?.hasEnded ?? false;
  const answers = answerKeys(hasEnded ? undefined : shown?.item);
  // A shortcut only opens a form, and none but Escape works while one is open.
  const { isPaused, setPaused } = useKeys({
    ...(!form && {
      ...Object.fromEntries([...answers].map(([key, answer]) => [key, () => onForm(answer)])),
      ...{ j: next, ArrowDown: next, k: previous, ArrowUp: previous, "/": onSearch },
      o: shown && (() => route(`/tasks/${shown.item.task}`)),
    }),
    Escape: () => {
      onForm(undefined);
      if (shown) focusRow(at);
      else (document.activeElement as HTMLElement | null)?.blur();
    },
  });
  // The user may be about to type a note for the item that has just ended.
  useLayoutEffect(() => setPaused(hasEnded), [hasEnded]);
  return { ...selection, list, hrefOf, form, onForm, answers, isPaused };
}

function Items(props: ItemsProps) {
  const { filter, onChange, onMore } = props;
  const { rows, at, shown, list, hrefOf, form, onForm, ...state } = useItems(props);
  const { query } = useLocation();
  const now = useNow(10_000);
  const [resolving, setResolving] = useState<HoldGroup>();
  // A phone shows either the list or the requested item.
  const isOpen = shown !== undefined && query.item === idOf(shown.item);
  useLayoutEffect(() => void (isOpen && scrollTo(0, 0)), [isOpen]);
  const count = rows[at]?.count ?? 0;
  const groupActions = shown && !shown.hasEnded && count > 1 && (
    <GroupActions
      {...{ item: shown.item, count }}
      onResolve={(remedy) => setResolving({ like: shown.item, filter, remedy })}
    />
  );
  const closeDialog = (hasRun: boolean) => {
    if (hasRun && resolving) state.dismiss(resolving.like);
    setResolving(undefined);
  };
  return (
    <>
      {rows.length === 0 && <NoItems isFiltered={Object.keys(filter).length > 0 || !!onMore} />}
      {rows.length > 0 && (
        <div class={isOpen ? "inbox-panes surface is-open" : "inbox-panes surface"}>
          <div class="inbox-list">
            <ol ref={list} aria-label="Inbox items">
              {rows.map((item, index) => (
                <Row
                  key={idOf(item)}
                  {...{ item, now, href: hrefOf(item) }}
                  isCurrent={shown !== undefined && index === at}
                  isTabStop={index === Math.min(at, rows.length - 1)}
                />
              ))}
            </ol>
            {onMore && (
              <button type="button" onClick={onMore}>
                Show more
              </button>
            )}
          </div>
          {!shown && <NoSelection wasFound={state.wasFound} />}
          {shown && (
            <Detail
              key={idOf(shown.item)}
              item={shown.item}
              back={linkTo("/inbox", filter)}
              actions={groupActions}
            >
              <Hold
                {...{ shown, form, onForm, onChange }}
                onDismiss={state.dismiss}
                onReview={state.review}
              />
            </Detail>
          )}
          <Shortcuts answers={state.answers} hasForm={!!form} isPaused={state.isPaused} />
        </div>
      )}
      {resolving && <BulkDialog action="resolve" selection={resolving} onClose={closeDialog} />}
    </>
  );
}

function NoSelection({ wasFound }: { wasFound: boolean }) {
  return (
    <div class="inbox-detail" role="status">
      <EmptyState
        glyph={wasFound ? "check" : "search"}
        title={wasFound ? "Done" : "That item is not in the list"}
      >
        Select the next item, or press <kbd>j</kbd>.
      </EmptyState>
    </div>
  );
}

interface RowProps {
  item: InboxGroup;
  href: string;
  isCurrent: boolean;
  isTabStop: boolean;
  now: number;
}

function Row({ item, href, isCurrent, isTabStop, now }: RowProps) {
  const { hold } = item;
  const [state, label] = item.count === 0 ? ["closed", "closed"] : [hold.class, hold.reason];
  return (
    <li>
      <a href={href} aria-current={isCurrent} tabIndex={isTabStop ? 0 : -1}>
        <span class="inbox-title">
          {item.count > 1 ? (
            `${item.count} tasks of ${item.kind}`
          ) : (
            <TaskName task={{ ...item, id: item.task }} />
          )}
        </span>
        <Age at={hold.since} now={now} />
        <span class="inbox-summary">
          <b class={`state-${state}`}>{sentence(label)}</b> {summaryOf(item)}
        </span>
      </a>
    </li>
  );
}

/** Returns the line that tells an item from the others of its kind. */
function summaryOf({ hold, question }: InboxItem) {
  const says = (question?.asked.card as { says?: unknown } | undefined)?.says;
  if (typeof says === "string" && says) return says;
  if (question?.reason !== "approval") return <HoldMessage hold={hold} />;
  return `${question.asked.handler} ${json(question.asked.input).slice(0, SUMMARY_CHARS_MAX)}`;
}

interface DetailProps {
  item: InboxItem;
  back: string;
  actions: ComponentChildren;
  children: ComponentChildren;
}

function Detail({ item: { task, kind, goal, owner }, back, actions, children }: DetailProps) {
  return (
    <article class="inbox-detail">
      <a class="inbox-back" href={back}>
        <Glyph name="back" />
        All items
      </a>
      {actions}
      <h2>
        <a href={`/tasks/${task}`}>
          <TaskName task={{ id: task, kind, goal }} />
        </a>
      </h2>
      <p class="quiet">
        {kind} · {owner} · <code>{task}</code>
      </p>
      {children}
    </article>
  );
}

interface GroupActionsProps {
  item: InboxItem;
  count: number;
  onResolve: (remedy: HoldGroup["remedy"]) => void;
}

function GroupActions({ item, count, onResolve }: GroupActionsProps) {
  const { answers = [], call } = item.hold;
  return (
    <section aria-label="Identical holds">
      <p>
        <strong>{count} tasks have this hold.</strong> One of them is shown below.
      </p>
      <div class="buttons">
        {call && (
          <button type="button" onClick={() => onResolve({ rewindTo: call })}>
            Rewind all to {call}
          </button>
        )}
        {answers
          .filter(({ answer }) => answer !== "respond")
          .map((answer) => (
            <button type="button" key={answer.answer} onClick={() => onResolve(answer)}>
              {sentence(answer.answer)} all
            </button>
          ))}
      </div>
    </section>
  );
}

interface ShortcutsProps {
  answers: Map<string, string>;
  hasForm: boolean;
  isPaused: boolean;
}

function Shortcuts({ answers, hasForm, isPaused }: ShortcutsProps) {
  const named = [...answers].map(([key, answer]) => [key, sentence(answer)]);
  const keys =
    hasForm || isPaused
      ? [["Esc", hasForm ? "Close the form" : "Resume the paused shortcuts"]]
      : [["j", "Next"], ["k", "Previous"], ...named, ["o", "Open task"], ["/", "Search"]];
  return (
    <ul class="shortcuts" aria-label="Keyboard shortcuts">
      {keys.map(([key, action]) => (
        <li key={key}>
          <kbd>{key}</kbd> {action}
        </li>
      ))}
    </ul>
  );
}
