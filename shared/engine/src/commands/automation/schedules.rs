//! Stores schedules and starts their runs.
//!
//! A run is submitted under its slot's idempotency key, and the schedule advances afterwards. After
//! a crash in between, the next scheduler finds the same task.

use async_recursion::async_recursion as boxed;
use serde_json::{Value, json};
use standfast_domain::commit::{CommitId, IndexChange, IndexScope, Scope};
use standfast_domain::error::CommandRejection;
use standfast_domain::plan::automation::{read_declarer, read_schedule};
use standfast_domain::plan::flow::KeyScope;
use standfast_domain::recovery::StorePause;
use standfast_domain::rules::Submission;
use standfast_domain::rules::permissions::{Identity, Permission};
use standfast_domain::schedule::{Calendar, Creator, RunOutcome, Schedule};
use standfast_domain::state::index::{SEPARATOR, time_key};
use standfast_domain::time::{Span, Time};

use super::templates::{SCHEDULE, evaluate_input, run_body};
use super::{Automation, require_name, require_valid};
use crate::ports::crash;
use crate::ports::{BATCH_MAX, IndexRange};
use crate::runtime::versioned;
use crate::{EngineError, RequestError, retry_on_conflict};

/// The index of all schedules, by name.
pub(super) const NAMES: &str = "schedules";
/// The index of active schedules, by the time of their next run: `DUE|NAME`.
const DUE: &str = "schedules-due";
/// The maximum number of schedules per installation. They are listed in one response.
const SCHEDULES_MAX: u64 = 10_000;
/// The maximum number of runs per backfill.
const BACKFILL_MAX: usize = 1_000;

/// A stored schedule and its record version.
pub(super) type Stored = (Option<Schedule>, Option<CommitId>);

impl Automation<'_> {
    /// Validates a schedule and, unless `is_preview`, creates or replaces it.
    #[boxed]
    pub async fn apply_schedule(
        &self,
        caller: &Identity,
        creator: &Creator,
        name: &str,
        definition: &Value,
        is_preview: bool,
    ) -> Result<Schedule, RequestError> {
        require_name(name)?;
        let now = self.engine.now().await?;
        let (spec, calendar) = read_schedule(definition, now).map_err(RequestError::Invalid)?;
        let mut errors = Vec::new();
        SCHEDULE.check_target(&spec.target, &mut errors);
        require_valid(errors)?;
        let declarer =
            read_declarer(name, definition, &spec.target).map_err(RequestError::Invalid)?;
        retry_on_conflict(|| async {
            let stored = self.read_schedule(name).await?;
            let previous = stored.0.clone().filter(|it| declarer.is_some() || !it.is_withdrawn());
            match &previous {
                Some(other)
                    if let (Some(owner), Some(by)) = (other.app(), &declarer)
                        && by.app.as_ref() != Some(owner) =>
                {
                    let message = format!("schedule `{name}` belongs to app `{owner}`");
                    return Err(RequestError::NotApplicable(message));
                }
                Some(other)
                    if caller.has_permission(Permission::Work) && other.is_adopted_by(&spec) => {}
                Some(other) if !may_manage(caller, other) => {
                    let message = format!("schedule `{name}` belongs to another principal");
                    return Err(RequestError::NotApplicable(message));
                }
                Some(_) => {}
                None => self.require_capacity().await?,
            }
            let mut schedule = Schedule::apply(
                previous.clone(),
                name.to_owned(),
                spec.clone(),
                creator.clone(),
                &calendar,
                now,
            );
            self.prepare_run(caller, &schedule, now, None).await?;
            if let Some(by) = &declarer {
                schedule = self.declare(schedule, by, previous.as_ref(), now).await?;
            }
            let is_done = is_preview || self.write_schedule(name, &stored, Some(&schedule)).await?;
            Ok(is_done.then_some(schedule))
        })
        .await
    }

    async fn require_capacity(&self) -> Result<(), RequestError> {
        let index = [(IndexScope::Installation, NAMES.to_owned())];
        match self.engine.store().count_entries(&index).await?.iter().sum::<u64>() < SCHEDULES_MAX {
            true => Ok(()),
            false => Err(RequestError::NotApplicable(format!(
                "the limit of {SCHEDULES_MAX} schedules is reached; delete one first"
            ))),
        }
    }

    /// Lists the schedules that a caller may manage.
    #[boxed]
    pub async fn schedules(&self, caller: &Identity) -> Result<Vec<Schedule>, EngineError> {
        let mut all = Vec::new();
        for names in self.engine.installation_members(NAMES).await?.chunks(BATCH_MAX) {
            let reads: Vec<_> = names.iter().map(|name| self.read_schedule(name)).collect();
            let found = futures::future::try_join_all(reads).await?;
            all.extend(found.into_iter().filter_map(|it| it.0).filter(|it| is_visible(caller, it)));
        }
        Ok(all)
    }

    /// Reads a schedule that a caller may manage.
    #[boxed]
    pub async fn schedule(&self, caller: &Identity, name: &str) -> Result<Schedule, RequestError> {
        visible(caller, name, &self.read_schedule(name).await?).cloned()
    }

    /// Pauses or resumes a schedule. Idempotent.
    #[boxed]
    pub async fn set_schedule_paused(
        &self,
        caller: &Identity,
        name: &str,
        paused: bool,
    ) -> Result<Schedule, RequestError> {
        retry_on_conflict(|| async {
            let stored = self.read_schedule(name).await?;
            let mut schedule = visible(caller, name, &stored)?.clone();
            if !paused {
                self.prepare_run(caller, &schedule, self.engine.now().await?, None).await?;
            }
            schedule.set_paused(paused, &calendar(&schedule)?, self.engine.now().await?);
            Ok(self.write_schedule(name, &stored, Some(&schedule)).await?.then_some(schedule))
        })
        .await
    }

    /// Deletes a schedule, and returns whether it existed. Its tasks continue.
    #[boxed]
    pub async fn delete_schedule(
        &self,
        caller: &Identity,
        name: &str,
    ) -> Result<bool, RequestError> {
        retry_on_conflict(|| async {
            let stored = self.read_schedule(name).await?;
            if visible(caller, name, &stored).is_err() {
                return Ok(Some(false));
            }
            Ok(self.write_schedule(name, &stored, None).await?.then_some(true))
        })
        .await
    }

    /// Starts a run now, subject to the overlap policy. `key` makes a retry safe.
    #[boxed]
    pub async fn trigger_schedule(
        &self,
        caller: &Identity,
        name: &str,
        key: Option<String>,
    ) -> Result<(Schedule, Time, RunOutcome), RequestError> {
        let (schedule, now) = (self.schedule(caller, name).await?, self.engine.now().await?);
        self.prepare_run(caller, &schedule, now, None).await?;
        let outcome = self.start_run(&schedule, now, key, true).await?;
        Ok((schedule, now, outcome))
    }

    /// Starts the runs of past slots, all at once. Idempotent.
    #[boxed]
    pub async fn backfill_schedule(
        &self,
        caller: &Identity,
        name: &str,
        from: &str,
        to: Option<&str>,
    ) -> Result<(Schedule, Vec<(Time, RunOutcome)>), RequestError> {
        let (schedule, now) = (self.schedule(caller, name).await?, self.engine.now().await?);
        self.prepare_run(caller, &schedule, now, None).await?;
        let calendar = calendar(&schedule)?;
        let parse = |at, text| {
            calendar.parse_time(text).ok_or_else(|| {
                RequestError::invalid(
                    at,
                    "expected a date such as `2026-03-29`, or an RFC 3339 time",
                )
            })
        };
        let (from, to) =
            (parse("/from", from)?, to.map_or(Ok(now), |to| parse("/to", to))?.min(now));
        if from >= to {
            return Err(RequestError::invalid("/from", "expected a past time before `to`"));
        }
        let slots = calendar.slots_after(Time(from.0 - 1)).take_while(|slot| *slot < to);
        let slots: Vec<Time> = slots.take(BACKFILL_MAX + 1).collect();
        if slots.len() > BACKFILL_MAX {
            let message = format!("the range has more than {BACKFILL_MAX} runs; split it");
            return Err(RequestError::invalid("/from", message));
        }
        let mut runs = Vec::new();
        for slot in slots {
            let key = Some(schedule.run_key(slot));
            runs.push((slot, self.start_run(&schedule, slot, key, false).await?));
        }
        Ok((schedule, runs))
    }

    /// Lists the schedules that have a run due.
    #[boxed]
    pub async fn due_schedules(&self) -> Result<Vec<String>, EngineError> {
        let before = Some(time_key(self.engine.now().await?.after(Span(1))));
        let due = IndexRange { before, ..IndexRange::of(IndexScope::Installation, DUE) };
        self.engine.read_members(vec![due], |it| Some(it.split_once(SEPARATOR)?.1.to_owned())).await
    }

    /// Handles a schedule's next due slot, and returns the outcome of the run.
    #[boxed]
    pub async fn run_schedule(&self, name: &str) -> Result<Option<RunOutcome>, RequestError> {
        let timeline = self.engine.timeline().await?;
        let stored = self.read_schedule(name).await?;
        let Some(mut schedule) = stored.0.clone() else { return Ok(None) };
        if self.engine.store_pause().await > Some(StorePause::Unreplicated) {
            return Ok(None);
        }
        let calendar = calendar(&schedule)?;
        let now = self.engine.now().await?;
        let slot = schedule.catch_up(&calendar, now);
        if let Some(slot) = slot
            && let Some(successor) = self.successor(&schedule).await?
        {
            let why = format!("paused, because schedule `{successor}` starts the same function");
            schedule.record(slot, RunOutcome::Failed(why), &calendar);
            schedule.set_paused(true, &calendar, now);
        } else if let Some(slot) = slot {
            match self.start_run(&schedule, slot, Some(schedule.run_key(slot)), true).await {
                Ok(outcome) => schedule.record(slot, outcome, &calendar),
                // The slot stays due until the queue or the store has room.
                Err(RequestError::Engine(EngineError::Refused(
                    CommandRejection::QueueFull(..) | CommandRejection::StoreFull(_),
                ))) => {}
                Err(error) => return Err(error),
            }
            crash::point("schedule.submitted");
            self.engine.confirm(timeline).await?;
        }
        if stored.0.as_ref() == Some(&schedule)
            || !self.write_schedule(name, &stored, Some(&schedule)).await?
        {
            return Ok(None);
        }
        let is_new = stored.0.is_some_and(|before| before.last != schedule.last);
        Ok(schedule.last.filter(|_| is_new).map(|(_, outcome)| outcome))
    }

    /// Submits a run. An error means that the run can be retried.
    async fn start_run(
        &self,
        schedule: &Schedule,
        slot: Time,
        key: Option<String>,
        checks_overlap: bool,
    ) -> Result<RunOutcome, RequestError> {
        let submitted = async {
            let creator = self.identity(&schedule.creator).await?;
            let mut submission = self.prepare_run(&creator, schedule, slot, key).await?;
            let singleton = &mut submission.plan.flow.singleton;
            *singleton = singleton.take().or(schedule.singleton().filter(|_| checks_overlap));
            Ok::<_, RequestError>(self.engine.submit(submission).await?.0)
        };
        match submitted.await {
            Ok(task) => Ok(RunOutcome::Started(task)),
            Err(RequestError::Engine(EngineError::Refused(rejection))) => match rejection {
                // The schedule was changed after this slot's run had started.
                CommandRejection::IdempotencyKeyReused(task) => Ok(RunOutcome::Started(task)),
                CommandRejection::AlreadyRunning(task) => Ok(RunOutcome::Skipped(task)),
                CommandRejection::QueueFull(..) | CommandRejection::StoreFull(_) => {
                    Err(rejection.into())
                }
                _ => Ok(RunOutcome::Failed(format!("failed to {rejection}"))),
            },
            Err(error @ RequestError::Engine(_)) => Err(error),
            Err(error) => Ok(RunOutcome::Failed(error.describe())),
        }
    }

    /// Validates a run with the permissions of `caller`. Validating for the requester keeps a
    /// restricted token from using the permissions of the schedule's creator.
    async fn prepare_run(
        &self,
        caller: &Identity,
        schedule: &Schedule,
        slot: Time,
        key: Option<String>,
    ) -> Result<Submission, RequestError> {
        let values = json!({ "name": schedule.name, "time": calendar(schedule)?.format(slot) });
        let (mut context, target) = (SCHEDULE.context(values), &schedule.spec.target);
        let body =
            run_body(target, evaluate_input(target, &context)?.unwrap_or_default(), &mut context)?;
        let mut submission = self.prepare(caller, body, key).await?;
        let plan = &mut submission.plan;
        if plan.flow.conversation.is_some() {
            return Err(RequestError::invalid(
                "/function",
                "is a conversation; schedule a task that sends it a message",
            ));
        }
        plan.labels.insert("schedule".to_owned(), schedule.name.clone());
        plan.viewers.extend(schedule.owner.clone());
        plan.flow.key_scope =
            schedule.key_owner.clone().map(|owner| KeyScope { owner, is_trigger: false });
        Ok(submission)
    }

    pub(super) async fn read_schedule(&self, name: &str) -> Result<Stored, EngineError> {
        self.engine.load_shared(Scope::Installation, &field(name)).await
    }

    /// Replaces or removes a schedule, unless it has changed since it was read.
    pub(super) async fn write_schedule(
        &self,
        name: &str,
        (before, version): &Stored,
        after: Option<&Schedule>,
    ) -> Result<bool, EngineError> {
        let entries = |schedule: Option<&Schedule>| {
            let due = schedule.and_then(Schedule::due);
            let due = due.map(|due| (DUE, [time_key(due).as_str(), name].join(SEPARATOR)));
            Vec::from_iter(schedule.map(|_| (NAMES, name.to_owned())).into_iter().chain(due))
        };
        let (old, new) = (entries(before.as_ref()), entries(after));
        let removed = old.into_iter().filter(|entry| !new.contains(entry)).map(IndexChange::remove);
        let commit = self.engine.new_commit(Scope::Installation).guard(field(name), *version);
        let commit =
            commit.change_indexes(removed).change_indexes(new.into_iter().map(IndexChange::add));
        let commit = match after {
            Some(schedule) => commit.put(field(name), versioned::encode(schedule)),
            None => commit.remove(field(name)),
        };
        self.engine.commit_raw(commit).await
    }
}

fn field(name: &str) -> String {
    format!("schedule/{name}")
}

fn may_manage(caller: &Identity, schedule: &Schedule) -> bool {
    caller.is_admin()
        || caller.principal == schedule.creator.principal
        || schedule.owner.as_ref() == Some(&caller.principal)
}

fn is_visible(caller: &Identity, schedule: &Schedule) -> bool {
    !schedule.is_withdrawn() && may_manage(caller, schedule)
}

fn visible<'s>(
    caller: &Identity,
    name: &str,
    stored: &'s Stored,
) -> Result<&'s Schedule, RequestError> {
    let found = stored.0.as_ref().filter(|schedule| is_visible(caller, schedule));
    found.ok_or_else(|| RequestError::not_found(format!("failed to find schedule `{name}`")))
}

pub(super) fn calendar(schedule: &Schedule) -> Result<Calendar, RequestError> {
    schedule.spec.timing.calendar().map_err(|(_, message)| RequestError::corrupt(message))
}
