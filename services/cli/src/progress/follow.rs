//! Follows a task until it finishes or needs outside action.
//!
//! Events identify the changed steps, which are then fetched. Retried failures are shown from their
//! events, because steps do not retain them. Polling covers changes without events, such as
//! progress updates and stalled or missing workers.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use standfast_domain::time::{Span, Time};
use standfast_protocol::events::{EventQuery, EventView};
use standfast_protocol::limits::PAGE_LIMIT_MAX;
use standfast_protocol::steps::{StepState, StepView};
use standfast_protocol::tasks::TaskView;
use standfast_sdk::{Client, Error};
use tokio::sync::mpsc;
use tokio::time::MissedTickBehavior;

use super::all_steps;
use super::event_changes::{AttemptFailure, EventChanges, FailureTracker};
use super::follow_result::FollowResult;
use super::human_wait::needs_person;
use super::prompt::{Prompts, answer_questions};
use super::screen::ProgressDisplay;
use crate::exit::Exit;
use crate::failure::CliError;
use crate::output::{OutputStyle, now};
use crate::show::quantities::between;
use crate::show::steps::{self, StepColumnWidths, line};

/// Capacity of the event buffer.
const EVENTS_BUFFERED_MAX: usize = 256;
/// Changed steps that are read one by one; more are read in pages.
const SINGLE_READS_MAX: usize = 20;
/// Display ticks between polls.
const ROUNDS_PER_REFRESH: u32 = 5;
/// How long to wait for the last events of a finished or blocked task.
const FINAL_EVENTS_TIMEOUT: Duration = Duration::from_secs(2);
const IDLE_EVENTS_TIMEOUT: Duration = Duration::from_millis(200);

/// Options for following a task.
pub struct FollowOptions<'a> {
    /// The API.
    pub client: &'a Client,
    /// The task's ID.
    pub task: &'a str,
    /// Whether to show events from the beginning.
    pub is_new: bool,
    /// Whether to keep following a task that needs outside action.
    pub wait_for_people: bool,
    /// How to handle requests for approval or input.
    pub prompts: Prompts,
    /// The output style.
    pub style: OutputStyle,
}

/// Follows a task and shows its steps.
pub async fn follow(
    watch: &FollowOptions<'_>,
    screen: &ProgressDisplay,
) -> Result<FollowResult, CliError> {
    let cursor = match watch.is_new {
        true => None,
        false => end_of_events(watch.client, watch.task).await?,
    };
    let mut events = EventFeed::start(watch.client, watch.task, cursor);
    let mut following = TaskFollower::start(watch, screen).await?;
    let mut ticker = tokio::time::interval(screen.interval());
    ticker.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let mut rounds = 0;
    loop {
        if following.exit().is_some() {
            following.failures(events.remaining_changes(following.task.state.is_ended()).await?)?;
            // The steps were read before the task: some may have settled in between.
            following.reread().await?;
            match following.exit() {
                Some(Exit::NeedsPerson) if following.ask().await? => following.reread().await?,
                Some(exit) => return following.end(exit).await,
                None => {}
            }
        }
        tokio::select! {
            arrived = events.next() => match arrived? {
                Some(news) => following.apply_changes(news).await?,
                None => following.reread().await?,
            },
            _ = ticker.tick() => {
                rounds += 1;
                if rounds % ROUNDS_PER_REFRESH == 0 {
                    following.refresh_open_steps().await?;
                }
            }
        }
        following.redraw();
    }
}

/// Returns the cursor after the latest event.
async fn end_of_events(client: &Client, task: &str) -> Result<Option<String>, CliError> {
    let mut after = None;
    loop {
        let query = EventQuery { after, limit: Some(PAGE_LIMIT_MAX), ..EventQuery::default() };
        let page = client.event_page(task, &query).await?;
        if page.ended || page.events.len() < PAGE_LIMIT_MAX as usize {
            return Ok(Some(page.next));
        }
        after = Some(page.next);
    }
}

/// Events, read by a background task so that waiting for them is cancel safe.
struct EventFeed {
    arriving: mpsc::Receiver<Result<EventView, Error>>,
    reader_task: tokio::task::JoinHandle<()>,
    failures: FailureTracker,
}

impl EventFeed {
    fn start(client: &Client, task: &str, after: Option<String>) -> Self {
        let mut events = client.events(task, after);
        let (sender, arriving) = mpsc::channel(EVENTS_BUFFERED_MAX);
        let reader_task = tokio::spawn(async move {
            while let Some(event) = events.next().await.transpose() {
                let failed = event.is_err();
                if sender.send(event).await.is_err() || failed {
                    return;
                }
            }
        });
        Self { arriving, reader_task, failures: FailureTracker::default() }
    }

    /// Returns the next changes, or `None` once the task has finished.
    async fn next(&mut self) -> Result<Option<EventChanges>, CliError> {
        let Some(first) = self.arriving.recv().await else { return Ok(None) };
        let mut news = EventChanges::default();
        self.failures.add_event(&mut news, first?);
        while let Ok(event) = self.arriving.try_recv() {
            self.failures.add_event(&mut news, event?);
        }
        Ok(Some(news))
    }

    /// Drains the remaining events, with a timeout.
    async fn remaining_changes(&mut self, ended: bool) -> Result<EventChanges, CliError> {
        let bound = if ended { FINAL_EVENTS_TIMEOUT } else { IDLE_EVENTS_TIMEOUT };
        let deadline = tokio::time::Instant::now() + bound;
        let mut news = EventChanges::default();
        while let Ok(Some(event)) = tokio::time::timeout_at(deadline, self.arriving.recv()).await {
            self.failures.add_event(&mut news, event?);
        }
        Ok(news)
    }
}

impl Drop for EventFeed {
    fn drop(&mut self) {
        self.reader_task.abort();
    }
}

/// The task's known state, and the lines already printed.
struct TaskFollower<'a> {
    watch: &'a FollowOptions<'a>,
    screen: &'a ProgressDisplay,
    task: TaskView,
    /// By ID, with each step's index in the plan.
    steps: BTreeMap<String, (usize, StepView)>,
    shown: BTreeMap<String, (StepState, u32, u32)>,
    widths: StepColumnWidths,
    /// When the task started to need outside action.
    person_since: Option<Instant>,
    waited: Span,
}

impl<'a> TaskFollower<'a> {
    async fn start(
        watch: &'a FollowOptions<'a>,
        screen: &'a ProgressDisplay,
    ) -> Result<Self, CliError> {
        let task = watch.client.get(watch.task).await?;
        let mut following = Self {
            watch,
            screen,
            task,
            steps: BTreeMap::new(),
            shown: BTreeMap::new(),
            widths: StepColumnWidths::default(),
            person_since: None,
            waited: Span(0),
        };
        following.reread().await?;
        Ok(following)
    }

    fn style(&self) -> OutputStyle {
        OutputStyle { now: now(), ..self.watch.style }
    }

    /// Reads the task and all of its steps.
    async fn reread(&mut self) -> Result<(), CliError> {
        let steps = all_steps(self.watch.client, self.watch.task).await?;
        steps.iter().for_each(|step| self.widths.include(step));
        for (place, step) in steps.into_iter().enumerate() {
            self.update_step(Some(place), step)?;
        }
        self.read_task().await
    }

    /// Prints failed attempts, then fetches the task and its changed steps.
    async fn apply_changes(&mut self, news: EventChanges) -> Result<(), CliError> {
        let changed = news.changed.clone();
        let added = changed.iter().any(|step| !self.steps.contains_key(step));
        self.failures(news)?;
        if added || changed.len() > SINGLE_READS_MAX {
            return self.reread().await;
        }
        let mut steps = Vec::with_capacity(changed.len());
        for step in changed {
            steps.push(self.watch.client.step(self.watch.task, &step).await?);
        }
        // Print in order of completion. These timestamps sort as strings.
        steps.sort_by(|one, other| one.ended_at.cmp(&other.ended_at));
        for step in steps {
            self.update_step(None, step)?;
        }
        self.read_task().await
    }

    /// Prints failed attempts that will be retried.
    fn failures(&self, news: EventChanges) -> Result<(), CliError> {
        for failed in news.failures {
            self.screen.settled(&self.failed_line(&failed))?;
        }
        Ok(())
    }

    fn failed_line(&self, failed: &AttemptFailure) -> String {
        let uses = self.steps.get(&failed.step).map_or("", |(_, step)| &step.uses);
        let shown = steps::FailedAttempt {
            step: &failed.step,
            uses,
            millis: between(&failed.started_at, &failed.at),
            at: &failed.at,
            class: &failed.class,
            message: &failed.message,
            next_action: &failed.next_action,
        };
        steps::failed_line(&shown, self.widths, &self.style())
    }

    /// Polls for changes that produce no event.
    async fn refresh_open_steps(&mut self) -> Result<(), CliError> {
        let open = self.steps.values().filter(|(_, step)| is_open(step.state));
        let open: Vec<String> = open.map(|(_, step)| step.id.clone()).collect();
        for step in open.into_iter().take(SINGLE_READS_MAX) {
            let step = self.watch.client.step(self.watch.task, &step).await?;
            self.update_step(None, step)?;
        }
        self.read_task().await
    }

    async fn read_task(&mut self) -> Result<(), CliError> {
        self.task = self.watch.client.get(self.watch.task).await?;
        match (needs_person(&self.task), self.person_since) {
            (true, None) => self.person_since = Some(Instant::now()),
            (false, Some(since)) => {
                let millis = u64::try_from(since.elapsed().as_millis()).unwrap_or(u64::MAX);
                self.waited = Span(self.waited.0.saturating_add(millis));
                self.person_since = None;
            }
            (true, Some(_)) | (false, None) => {}
        }
        Ok(())
    }

    /// Records a step. Prints it if it has finished or, without a live display, is waiting.
    fn update_step(&mut self, place: Option<usize>, step: StepView) -> Result<(), CliError> {
        let known = self.steps.get(&step.id).map(|(place, _)| *place);
        let place = place.or(known).unwrap_or(self.steps.len());
        let now = (step.state, step.round, step.attempt);
        // The failed attempt already announced the retry, unless it predates this command.
        let reported = step.state == StepState::Retrying && known.is_some();
        let stands = !self.screen.is_live() && is_halted(&step) && !reported;
        let worth_a_line = is_settled(step.state) || stands;
        if worth_a_line && self.shown.get(&step.id) != Some(&now) {
            self.screen.settled(&line(&step, self.widths, &self.style()))?;
            self.shown.insert(step.id.clone(), now);
        }
        self.steps.insert(step.id.clone(), (place, step));
        Ok(())
    }

    fn redraw(&self) {
        let look = self.style();
        let open = self.steps.values().filter(|(_, step)| is_in_progress(step));
        let mut open: Vec<&(usize, StepView)> = open.collect();
        open.sort_by_key(|(place, _)| *place);
        self.screen
            .live(open.into_iter().map(|(_, step)| line(step, self.widths, &look)).collect());
    }

    /// Prompts for pending requests. Returns whether any was answered.
    async fn ask(&self) -> Result<bool, CliError> {
        let (client, prompts) = (self.watch.client, self.watch.prompts);
        answer_questions(client, &self.task, prompts, self.screen, self.style()).await
    }

    /// Returns the exit code if following is over.
    fn exit(&self) -> Option<Exit> {
        let stands_still = needs_person(&self.task) && !self.watch.wait_for_people;
        Exit::of_ended(self.task.state).or(stands_still.then_some(Exit::NeedsPerson))
    }

    /// Closes the display and returns the outcome.
    async fn end(&self, exit: Exit) -> Result<FollowResult, CliError> {
        self.screen.finish();
        if exit == Exit::NeedsPerson && self.screen.is_live() {
            let held = self.steps.values().filter(|(_, step)| step.state == StepState::Held);
            for (_, step) in held {
                self.screen.settled(&line(step, self.widths, &self.style()))?;
            }
        }
        let steps = self.steps.values().map(|(_, step)| step);
        let work = steps.filter_map(work_of).fold(Span(0), |sum, span| Span(sum.0 + span.0));
        let result = self.watch.client.result(self.watch.task).await?;
        Ok(FollowResult {
            task: self.task.clone(),
            result,
            exit,
            work_time: work,
            wait_time: self.waited,
        })
    }
}

/// Returns the duration of a finished step's last attempt.
fn work_of(step: &StepView) -> Option<Span> {
    let ended_at = steps::attempt_end(step)?;
    let started_at = Time::parse_rfc3339(step.started_at.as_deref()?)?;
    Some(Time::parse_rfc3339(ended_at)?.since(started_at))
}

/// Steps that have settled keep their line.
fn is_settled(state: StepState) -> bool {
    match state {
        StepState::Succeeded | StepState::Failed | StepState::Skipped | StepState::Cancelled => {
            true
        }
        StepState::Pending
        | StepState::Ready
        | StepState::Running
        | StepState::Retrying
        | StepState::Held => false,
    }
}

/// Steps whose view may change without an event.
fn is_open(state: StepState) -> bool {
    matches!(state, StepState::Ready | StepState::Running)
}

/// Steps that are waiting, blocked or stalled.
fn is_halted(step: &StepView) -> bool {
    match step.state {
        StepState::Held | StepState::Retrying => true,
        StepState::Ready => step.waiting_for.is_some(),
        StepState::Running => step.stalled,
        StepState::Pending
        | StepState::Succeeded
        | StepState::Failed
        | StepState::Skipped
        | StepState::Cancelled => false,
    }
}

/// Steps shown in the live display.
fn is_in_progress(step: &StepView) -> bool {
    step.state == StepState::Running || is_halted(step)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::show::samples::step;

    #[test]
    fn work_is_the_time_between_start_and_end() {
        assert_eq!(work_of(&step("a", StepState::Succeeded)), Some(Span(120)));
        assert_eq!(work_of(&step("a", StepState::Running)), None);
        let mut held = step("a", StepState::Failed);
        held.ended_at = Some("2026-11-29T15:00:00.000Z".to_owned());
        held.attempt_ended_at = Some("2026-11-29T14:14:10.700Z".to_owned());
        assert_eq!(work_of(&held), Some(Span(200)), "without the hold");
    }

    #[test]
    fn a_ready_step_is_shown_only_when_something_is_in_its_way() {
        let mut ready = step("a", StepState::Ready);
        assert!(!is_in_progress(&ready));
        ready.waiting_for = Some(standfast_protocol::steps::WaitingFor::NoWorker);
        assert!(is_in_progress(&ready));
    }
}
