//! Workspaces hold the files of exactly the steps that count, outdated data blocks effects, and
//! standing approvals apply only while they are valid.

use std::collections::BTreeSet;

use serde_json::Value;

use super::approvals::has_owned;
use super::{Check, Oracle};
use crate::guarantees::agents::SOURCE;
use crate::guarantees::journal::{Event, Run, Task, items, text};
use crate::guarantees::plans::APPROVERS;

const REWINDS: [&str; 2] = ["task_rewound", "steps_rewound"];

fn reopens(event: &Event, step: &str) -> bool {
    event.steps().chain(items(&event.data["withdrawn"]).map(text)).any(|other| other == step)
}

impl Oracle<'_> {
    pub(super) fn check_agents(&self) {
        for (task, saved) in self.events("workspace_saved") {
            self.check_workspace(task, saved);
        }
        for (payment, run) in self.requests("pay").filter(|it| !it.0.request.unaware) {
            if !self.journal.announced.is_empty() {
                let holds = !self.has_stale_data(self.task(run), run.claimed, payment.moment);
                self.require_of_run(Check::StaleDataBlocksEffects, holds, run);
            }
        }
    }

    fn check_workspace(&self, task: &Task, saved: &Event) {
        let is_rewound = |earlier: &Event| {
            let mut later = task.between(earlier.moment, saved.moment);
            later.any(|event| REWINDS.contains(&&*event.kind) && reopens(event, &earlier.step))
        };
        let writer = |saved: &Event| {
            let success = task.between(saved.moment, u64::MAX).find(|it| it.is_success()).unwrap();
            format!("{}/{}/{}", task.id, saved.step, success.data["attempt"])
        };
        let kept = task.all("workspace_saved").filter(|it| it.moment <= saved.moment);
        let expected: Vec<String> = kept.filter(|it| !is_rewound(it)).map(writer).collect();
        let writers = text(&saved.data["snapshot"]).split_whitespace();
        let (own, inherited): (Vec<_>, Vec<_>) = writers.partition(|it| it.starts_with(&task.id));
        let found: BTreeSet<&str> =
            inherited.iter().filter_map(|it| it.split('/').nth(1)).collect();
        let mut results = task.all("step_inherited").filter(|it| it.is_success());
        let has_inherited = results.all(|result| {
            result.moment > saved.moment
                || result.step.contains("_link")
                || self.definition(task, &result.step)["workspace"] != true
                || is_rewound(result) != found.contains(&*result.step)
                || !self.has_saved(task, &result.step)
        });
        let detail = format_args!("{own:?} and {inherited:?}, expected {expected:?}");
        let holds = own == expected && has_inherited;
        self.require(Check::WorkspaceHasKeptSteps, holds, task, saved.moment, detail);
    }

    /// Returns false if a step of a fork's source may have been settled without running.
    fn has_saved(&self, fork: &Task, step: &str) -> bool {
        let family = self.journal.tasks.iter().filter(|task| task.job == fork.job);
        !family.flat_map(|task| task.all("step_answered")).any(|event| event.step == step)
    }

    /// Returns true if a task still relied on a version that was replaced before a run was ready.
    fn has_stale_data(&self, task: &Task, claimed: u64, sent: u64) -> bool {
        let ready = task.between(0, claimed).rfind(|event| event.kind == "step_ready");
        let claim = task.all("claimed").find(|event| event.moment == claimed).unwrap();
        let own =
            task.between(0, claimed).rfind(|it| it.kind == "step_ready" && it.step == claim.step);
        let ready = own.or(ready).map_or(0, |event| event.commit);
        let current = self.journal.announced.iter().filter(|moment| **moment < ready).count();
        let number = |version: &Value| text(version).parse::<usize>().unwrap_or(0);
        let mut changes = task.all("sources_changed").filter(|event| event.moment < sent);
        if changes.any(|event| number(&event.data["versions"][SOURCE]) >= current) {
            return false;
        }
        let mut reads = task.all("sources_changed").filter(|it| it.data["change"] == "read");
        reads.any(|read| {
            let is_replaced = task.between(read.moment, sent).any(|event| {
                reopens(event, &read.step) || (event.kind == read.kind && event.step == read.step)
            });
            // A `finally` step runs again at each ending, although no rewind names it.
            let mut next_ending =
                task.between(read.moment, sent).skip_while(|it| it.kind != "finally_started");
            let is_replaced = is_replaced
                || next_ending.any(|it| it.kind == "step_succeeded" && it.step == read.step);
            read.moment < ready && number(&read.data["version"]) < current && !is_replaced
        })
    }

    /// Returns true if enough approvers had allowed all payments when a run was claimed.
    pub(super) fn has_standing_approval(&self, run: &Run, terms: &Value) -> bool {
        let (task, mut votes) = (self.task(run), BTreeSet::new());
        for event in task.all("standing_approval").filter(|event| event.moment < run.claimed) {
            let (actor, of) = (text(&event.data["actor"]), &event.data["of"]);
            let mut answers = task.all("hold_answered").filter_map(|answer| self.call(answer));
            match text(&event.data["change"]) {
                "granted" if answers.any(|call| call.user == actor) => drop(votes.insert(actor)),
                "revoked" => votes.retain(|vote| !of.is_null() && of != vote),
                _ => {}
            }
        }
        votes.retain(|vote| {
            APPROVERS.contains(vote)
                && (terms["owner"] != false || !has_owned(task, vote, run.claimed))
        });
        let is_used = task.all("standing_approval").any(|event| event.step == run.step);
        is_used && votes.len() as u64 >= terms["quorum"].as_u64().unwrap_or(1)
    }
}
