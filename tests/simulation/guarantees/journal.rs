//! Everything that was observed in one run. A *moment* is a line number of the trace, which puts
//! all observations in one order.

use std::collections::BTreeMap;

use serde_json::{Value, json};
use standfast_domain::commit::{Commit, Scope};
use standfast_engine::ports::ScopeContents;

use super::app::App;
use super::plans::{Job, block, role};
use crate::external_system::ReceivedRequest;
use crate::process::SimulatedProcess;

/// Clients put this and the call's number in `note` or `reason`. The history then shows when a call
/// took effect, even if its response was lost.
pub const CALL_PREFIX: &str = "call-";

#[derive(Default)]
pub struct Journal {
    /// Whether it has the tasks of [`super::mail`] instead of those of jobs.
    pub is_mail: bool,
    /// The ends of the periods that a tenant's budget has had.
    pub budget_periods: std::collections::BTreeSet<i64>,
    pub jobs: Vec<Job>,
    /// In order of creation. An ID occurs again when its idempotency key is reused.
    pub tasks: Vec<Task>,
    pub calls: Vec<Call>,
    pub runs: Vec<Run>,
    pub app: App,
    /// Whether plans use workspaces, data sources and standing approvals.
    pub has_agents: bool,
    /// The moment at which each version of the data source had been announced.
    pub announced: Vec<u64>,
    /// Violations that are apparent from a single observation.
    pub violations: Vec<String>,
}

#[derive(Default)]
pub struct Task {
    pub id: String,
    /// Its position in [`Journal::tasks`].
    pub index: usize,
    pub job: usize,
    pub parent: Option<usize>,
    /// The generation that has continued as this task.
    pub previous: Option<usize>,
    pub input: Value,
    /// The parent's step that started it.
    pub parent_step: String,
    /// Its position in `each`, and that of its ancestors.
    pub path: Vec<u64>,
    /// The call that created it, if it is a fork.
    pub fork_call: Option<usize>,
    /// When it became independent of its parent.
    pub detached: Option<u64>,
    pub erased: Option<u64>,
    /// Whether a scheduler is copying it to the blob store.
    pub is_frozen: bool,
    /// While it is archived: what its stub replaced.
    pub archived: Option<ScopeContents>,
    /// Its history, with an extra `claimed` entry for each attempt.
    pub events: Vec<Event>,
    /// The step and moment of each removal of a claim.
    pub claim_ends: Vec<(String, u64)>,
    /// Its current header, gate, steps and claims. Clients choose their targets from these.
    pub records: BTreeMap<String, Value>,
}

pub struct Event {
    pub moment: u64,
    /// The true time of its commit in milliseconds, which no clock fault changes.
    pub elapsed: i64,
    /// The moment of its commit.
    pub commit: u64,
    pub kind: String,
    /// Empty for an event of the whole task.
    pub step: String,
    /// The call that caused it.
    pub call: Option<usize>,
    pub data: Value,
}

/// A request that may change a task.
#[derive(Clone, Default)]
pub struct Call {
    pub user: &'static str,
    pub task: usize,
    /// The path below the task's URL.
    pub route: String,
    pub body: Value,
    /// The preview or question that the user saw first.
    pub shown: Value,
    /// The response of `explain`, if the user read it first.
    pub explained: Value,
    /// The hold that it answers, as `explain` showed it.
    pub hold: Value,
    /// Whether `explain` suggested it.
    pub is_suggested: bool,
    /// The moments before and after the user read those.
    pub began: u64,
    pub read: u64,
    /// The moment and status of its response.
    pub ended: u64,
    pub status: u16,
}

/// One invocation of a handler.
pub struct Run {
    pub moment: u64,
    /// The moment of its claim.
    pub claimed: u64,
    pub task: usize,
    pub step: String,
    pub attempt: u32,
    pub process: String,
    pub handler: &'static str,
    pub input: Value,
}

impl Event {
    /// Returns the store's time in milliseconds.
    pub fn time(&self) -> i64 {
        self.data["at"].as_i64().unwrap()
    }

    pub fn is_success(&self) -> bool {
        let kinds = ["step_succeeded", "step_answered", "children_joined", "timer_fired"];
        kinds.contains(&self.kind.as_str())
            || (self.kind == "step_inherited" && self.data["settled"] == "succeeded")
    }

    pub fn settles(&self) -> bool {
        self.is_success()
            || ["step_failed", "step_skipped"].contains(&self.kind.as_str())
            || (self.kind == "step_inherited" && !self.data["settled"].is_null())
    }

    /// Returns the steps that it adds or reopens.
    pub fn steps(&self) -> impl Iterator<Item = &str> {
        items(&self.data["steps"]).filter_map(|entry| entry[0].as_str())
    }
}

impl Task {
    pub fn state(&self) -> &str {
        text(&self.records["header"]["state"])
    }

    pub fn is_open(&self) -> bool {
        self.erased.is_none() && !["completed", "failed", "cancelled"].contains(&self.state())
    }

    pub fn created(&self) -> u64 {
        self.events[0].moment
    }

    /// Returns the records whose names start with `prefix`, by the rest of their names.
    pub fn records(&self, prefix: &'static str) -> impl Iterator<Item = (&str, &Value)> {
        let all = self.records.iter();
        all.filter_map(move |(name, record)| Some((name.strip_prefix(prefix)?, record)))
    }

    /// Returns the events after `from` and before `to`.
    pub fn between(&self, from: u64, to: u64) -> std::slice::Iter<'_, Event> {
        let rest = &self.events[self.events.partition_point(|event| event.moment <= from)..];
        rest[..rest.partition_point(|event| event.moment < to)].iter()
    }

    pub fn all(&self, kind: &'static str) -> impl DoubleEndedIterator<Item = &Event> {
        self.events.iter().filter(move |event| event.kind == kind)
    }

    /// Returns the step whose rerun withdraws `step`. A function can resume and keep its calls.
    pub fn adder(&self, step: &str) -> Option<&str> {
        self.added_by(self.caller(step).unwrap_or(step))
    }

    /// Returns the function that called `step`.
    pub fn caller(&self, step: &str) -> Option<&str> {
        self.added_by(step).filter(|by| role(by) == "flow")
    }

    fn added_by(&self, step: &str) -> Option<&str> {
        let added = self.all("steps_added").rfind(|event| event.steps().any(|id| id == step));
        added.map(|event| text(&event.data["by"]))
    }
}

impl Journal {
    /// Returns the latest task with this ID.
    pub fn find(&self, id: &str) -> Option<usize> {
        self.tasks.iter().rposition(|task| task.id == id)
    }

    /// Returns a task and its ancestors, the root last.
    pub fn ancestry(&self, task: usize) -> impl Iterator<Item = &Task> {
        std::iter::successors(Some(&self.tasks[task]), |task| Some(&self.tasks[task.parent?]))
    }

    pub fn root(&self, task: usize) -> &Task {
        self.ancestry(task).last().unwrap()
    }

    /// Returns the submitted task or fork from which a task descends, through parents and earlier
    /// generations.
    pub fn origin(&self, task: &Task) -> &Task {
        let earlier = |task: &&Task| Some(&self.tasks[task.parent.or(task.previous)?]);
        std::iter::successors(Some(&self.tasks[task.index]), earlier).last().unwrap()
    }

    pub fn is_app(&self, task: &Task) -> bool {
        self.app.job == Some(task.job)
    }

    pub fn has_open_tasks(&self, job: usize) -> bool {
        self.tasks.iter().any(|task| task.job == job && task.is_open())
    }

    /// Returns the run that sent a request.
    pub fn sender(&self, sent: &ReceivedRequest) -> &Run {
        let request = &sent.request;
        let found = self.runs.iter().rfind(|run| {
            run.moment < sent.moment
                && (&run.step, run.attempt) == (&request.step, request.attempt)
                && (&self.tasks[run.task].id, &run.process) == (&request.task, &sent.process)
        });
        found.expect("only handlers send requests")
    }

    /// Returns the requests that pay the same order as a step does. An order is one block of a job,
    /// for one item of `each`, under any step name and in any round or fork.
    pub fn payments_for<'a>(
        &'a self,
        task: usize,
        step: &'a str,
        sent: &'a [ReceivedRequest],
    ) -> impl DoubleEndedIterator<Item = &'a ReceivedRequest> {
        let task = &self.tasks[task];
        sent.iter().filter(move |sent| {
            let run = self.sender(sent);
            let other = &self.tasks[run.task];
            run.handler == "pay"
                && (other.job, &other.path, block(&run.step)) == (task.job, &task.path, block(step))
        })
    }

    pub fn record_commit(&mut self, process: &SimulatedProcess, commit: &Commit) {
        let Scope::Task(id) = &commit.scope else { return };
        let trace = &process.world.trace;
        let periods = commit.writes.iter().filter(|(name, _)| name == "period");
        let ends = periods.filter_map(|(_, bytes)| parse(bytes.as_ref()?)["resets_at"].as_i64());
        self.budget_periods.extend(ends);
        if commit.first_event == 0 && !commit.events.is_empty() {
            let contents = process.world.store.contents();
            match contents.record(&commit.scope, "meta") {
                Some(meta) => self.add_task(id.as_str(), &parse(&meta.bytes)),
                None => return self.violations.push(format!("retention: {id} has no plan")),
            }
        }
        let Some(index) = self.find(id.as_str()) else { return };
        if commit.writes.iter().any(|(name, bytes)| name == "header" && bytes.is_none()) {
            return self.record_erasure(process, id.as_str());
        }
        let task = &mut self.tasks[index];
        let mut first = None;
        let mut record = |kind: String, step: String, data: Value, json: &str| {
            let moment = trace.record(&process.name, format_args!("{id}/{step} {kind} {json}"));
            let call = call_number(&data["note"]).or_else(|| call_number(&data["reason"]));
            let (commit, elapsed) =
                (*first.get_or_insert(moment), trace.elapsed().as_millis() as i64);
            Event { moment, elapsed, commit, kind, step, call, data }
        };
        for bytes in &commit.events {
            let (json, data) = (json_of(bytes), parse(bytes));
            let event = record(text(&data["type"]).into(), text(&data["step"]).into(), data, json);
            if event.kind == "detached" {
                task.detached = Some(event.moment);
            }
            task.events.push(event);
        }
        for (name, bytes) in &commit.writes {
            let (kind, step) = name.split_once('/').unwrap_or((name, ""));
            if kind == "def" {
                let state = task.records.entry(format!("step/{step}"));
                state.or_insert_with(|| json!({ "status": "pending" }));
            }
            let is_tracked = ["header", "gate", "step", "claim"].contains(&kind);
            let Some(bytes) = bytes.as_ref().filter(|_| is_tracked) else {
                if task.records.remove(name).is_some() && kind == "claim" {
                    let moment = trace.record(&process.name, format_args!("{id}/{step} unclaimed"));
                    task.claim_ends.push((step.to_owned(), moment));
                }
                continue;
            };
            let value = parse(bytes);
            if kind == "claim" {
                if task.records.get(name).is_some_and(|old| old["attempt"] == value["attempt"]) {
                    trace.count("claim renewed");
                } else {
                    task.events.push(record("claimed".into(), step.into(), value.clone(), ""));
                }
            }
            task.records.insert(name.clone(), value);
        }
    }

    fn add_task(&mut self, id: &str, meta: &Value) {
        let job = text(&meta["kind"]).strip_prefix("job-");
        if job.is_some() == self.is_mail {
            return;
        }
        let link = &meta["parent"];
        let parent = items(&link["ancestors"]).last().and_then(|id| self.find(text(id)));
        let mut path = parent.map_or_else(Vec::new, |parent| self.tasks[parent].path.clone());
        path.extend(link["index"].as_u64());
        let names_it = |event: &Event| {
            event.data["lineage"] == "continuation_requested" && event.data["task"] == id
        };
        self.tasks.push(Task {
            id: id.to_owned(),
            index: self.tasks.len(),
            job: job.map_or(0, |number| number.parse().unwrap()),
            parent,
            previous: self.tasks.iter().position(|task| task.events.iter().any(names_it)),
            input: meta["input"].clone(),
            parent_step: text(&link["step"]).to_owned(),
            path,
            fork_call: call_number(&meta["idempotency_key"]),
            detached: (link["detached"] == true).then_some(0),
            ..Task::default()
        });
    }

    pub fn record_erasure(&mut self, process: &SimulatedProcess, id: &str) {
        let Some(index) = self.find(id) else { return };
        let task = &mut self.tasks[index];
        if task.is_open() {
            self.violations.push(format!("retention: {id} was erased while {}", task.state()));
        }
        let moment = process.world.trace.record(&process.name, format_args!("{id} is gone"));
        task.erased.get_or_insert(moment);
    }
}

/// Returns the JSON of a stored record or event, which follows its format number and a space.
fn json_of(bytes: &[u8]) -> &str {
    std::str::from_utf8(bytes).unwrap().split_once(' ').unwrap().1
}

pub fn parse(bytes: &[u8]) -> Value {
    serde_json::from_str(json_of(bytes)).unwrap()
}

fn call_number(note: &Value) -> Option<usize> {
    note.as_str()?.strip_prefix(CALL_PREFIX)?.parse().ok()
}

/// Returns a JSON string, or an empty one for any other value.
pub fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}

/// Iterates over a JSON array. Any other value has no items.
pub fn items(value: &Value) -> std::slice::Iter<'_, Value> {
    value.as_array().map_or(&[][..], Vec::as_slice).iter()
}
