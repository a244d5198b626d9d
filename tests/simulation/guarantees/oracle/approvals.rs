//! A guarded step runs only on a valid decision by an approver, for these values, used once.

use std::collections::BTreeSet;

use serde_json::Value;

use super::{Check, Oracle, last_outcome};
use crate::guarantees::journal::{Event, Run, Task, items, text};
use crate::guarantees::plans::{APPROVERS, MANAGER, block, role};

impl Oracle<'_> {
    pub(super) fn check_approvals(&self) {
        for run in self.main_runs() {
            let task = self.task(run);
            if let Some(terms) = self.terms(run).filter(|_| !self.is_checked_at_intent(run)) {
                self.require_of_run(Check::PaymentIsApproved, self.is_approved(run, terms), run);
            }
            let definition = self.definition(task, &run.step);
            let need = text(&definition["needs"][0]);
            if ["ask", "signal"].contains(&role(need)) && definition["if"].is_null() {
                let outcome = last_outcome(task, need, run.claimed);
                let expired = outcome.is_some_and(|outcome| outcome.data["reason"] == "expired");
                self.require_of_run(Check::ExpirySkipsDependents, !expired, run);
            }
        }
        self.check_single_use();
        self.check_fallbacks();
        self.check_child_approvals();
    }

    /// Returns true for a call that declares no effect and has sent none. If its function was
    /// steered, it is held when it records an intent.
    fn is_checked_at_intent(&self, run: &Run) -> bool {
        let (task, mut sent) = (self.task(run), self.requests("pay"));
        let definition = self.definition(task, &run.step);
        task.caller(&run.step).is_some()
            && definition["effect"].is_null()
            && definition["approval"].is_null()
            && !sent.any(|(_, sender)| sender.moment == run.moment)
    }

    /// Returns the terms of the approval that the plan requires for a run.
    fn terms(&self, run: &Run) -> Option<&Value> {
        let terms = self.journal.jobs[self.task(run).job].approvals.get(block(&run.step));
        terms.filter(|_| run.handler == "pay")
    }

    pub(super) fn is_approved(&self, run: &Run, terms: &Value) -> bool {
        self.has_standing_approval(run, terms)
            || self.decisions(run, terms).into_iter().any(|(task, question)| {
                let mut later = task.between(question.moment, run.claimed);
                let is_asked_again = later.any(|event| {
                    event.kind == "people_asked"
                        && event.step == question.step
                        && event.data["round"] != question.data["round"]
                });
                // A child task may outlive the round of its parent that started it.
                task.index != run.task || !is_asked_again
            })
    }

    /// Returns the questions in the run's task tree that approved its amount before it was claimed.
    fn decisions(&self, run: &Run, terms: &Value) -> Vec<(&Task, &Event)> {
        let is_related = |task: &Task| {
            task.parent == Some(run.task)
                || self.journal.ancestry(run.task).any(|own| own.index == task.index)
        };
        let questions = self.events("people_asked");
        questions
            .filter(|(task, asked)| is_related(task) && self.approves(task, asked, run, terms))
            .collect()
    }

    fn approves(&self, task: &Task, asked: &Event, run: &Run, terms: &Value) -> bool {
        if block(&asked.step) != block(&run.step) {
            return false;
        }
        let mut approvers = APPROVERS.to_vec();
        let (mut quorum, mut since) = (terms["quorum"].as_u64().unwrap_or(1), asked);
        let mut votes = BTreeSet::new();
        for event in task.between(asked.moment, run.claimed).filter(|it| it.step == asked.step) {
            match (event.kind.as_str(), self.call(event)) {
                ("people_asked", _) => break,
                ("escalated", Some(_)) => approvers.push(MANAGER),
                ("escalated", None) if terms["on_expiry"].is_object() => {
                    (approvers, quorum, since) = (vec![MANAGER], 1, event);
                    votes.clear();
                }
                ("hold_answered", Some(call)) => {
                    let input = match text(&call.body["answer"]) {
                        "approve" => &call.shown["asked"]["input"],
                        "modify" => {
                            votes.clear();
                            &call.body["input"]
                        }
                        _ => break,
                    };
                    let cents = input.get("cents").unwrap_or(&input["input"]["cents"]);
                    let is_eligible = approvers.contains(&call.user)
                        && (terms["owner"] != false || !has_owned(task, call.user, event.moment));
                    if is_eligible
                        && *cents == run.input["cents"]
                        && !self.is_late(task, since, event, terms)
                    {
                        votes.insert(call.user);
                    }
                }
                _ => {}
            }
        }
        votes.len() as u64 >= quorum
    }

    fn is_late(&self, task: &Task, asked: &Event, vote: &Event, terms: &Value) -> bool {
        let Ok(expires_ms) = text(&terms["expires"]).trim_end_matches("ms").parse::<i64>() else {
            return false;
        };
        // A request to renew an upstream approval states its reason and does not expire. Nor does
        // one that only the lease requires.
        let is_of_lease = role(&asked.step) == "pay"
            && self.definition(task, &asked.step)["approval"].is_null()
            && !self.journal.jobs[task.job].plan["lease"]["approve"].is_null();
        if self.call(vote).is_some_and(|call| {
            call.shown["expires_at"].is_null()
                && (is_of_lease || call.shown["asked"]["card"]["reason"].is_string())
        }) {
            return false;
        }
        // A hold on the task may have stopped the clock.
        let mut holds = self.journal.ancestry(task.index).flat_map(|task| task.all("task_held"));
        !holds.any(|hold| hold.moment < vote.moment) && vote.time() > asked.time() + expires_ms
    }

    fn check_single_use(&self) {
        for (payment, run) in self.requests("pay").filter(|(sent, _)| sent.acted.is_some()) {
            let terms = self.terms(run).filter(|terms| !self.has_standing_approval(run, terms));
            let Some(terms) = terms else { continue };
            // Each earlier payment of this order has used up one of the decisions that it had.
            let mut unused = self.decisions(run, terms);
            let mut keys = BTreeSet::from([&payment.request.key]);
            let mut used = BTreeSet::new();
            for earlier in self.journal.payments_for(run.task, &run.step, &self.sent) {
                let sender = self.journal.sender(earlier);
                if sender.claimed < run.claimed
                    && earlier.acted.is_some()
                    && !earlier.request.unaware
                    && !self.stands_for_other_order(earlier, payment.moment)
                    && keys.insert(&earlier.request.key)
                {
                    let moments = self.decisions(sender, terms).into_iter().map(|it| it.1.moment);
                    used.extend(moments.filter(|moment| !used.contains(moment)).min());
                }
            }
            if !used.is_empty() && !unused.is_empty() && !payment.request.unaware {
                unused.retain(|(_, question)| !used.contains(&question.moment));
                self.require_of_run(Check::ApprovalIsUsedOnce, !unused.is_empty(), run);
            }
        }
    }

    /// A step whose `if` names the approval is skipped only when that condition is false.
    fn check_fallbacks(&self) {
        for (task, skip) in self.events("step_skipped").filter(|it| role(&it.1.step) == "fallback")
        {
            let ask = text(&self.definition(task, &skip.step)["needs"][0]);
            let is_approved = last_outcome(task, ask, skip.moment).is_some_and(Event::is_success);
            let is_automatic = ["need", "condition"].contains(&text(&skip.data["reason"]));
            let holds = is_approved || !is_automatic;
            self.require(Check::FallbackRuns, holds, task, skip.moment, &skip.step);
        }
    }

    fn check_child_approvals(&self) {
        for (task, answer) in self.events("hold_answered") {
            let Some(call) = self.call(answer).filter(|call| !call.explained.is_null()) else {
                continue;
            };
            let is_awaited = self.journal.ancestry(task.index).all(|task| {
                task.detached.is_none()
                    && task.between(call.began, answer.moment).len() == 0
                    && task.all("children_left").all(|left| left.moment > answer.moment)
            });
            // A rewound step waits for its adopted tasks only once it is reached again.
            let is_adopted = |task: &Task| {
                let Some(parent) = task.parent.map(|it| &self.journal.tasks[it]) else {
                    return false;
                };
                let adopts =
                    |it: &&Event| items(&it.data["adopted"]).any(|step| *step == task.parent_step);
                let mut rewinds = parent.all("task_rewound").filter(|it| it.moment < answer.moment);
                rewinds.rfind(adopts).is_some_and(|rewind| {
                    let mut holds =
                        parent.all("step_held").filter(|it| it.step == task.parent_step);
                    !holds.any(|it| (rewind.moment..call.began).contains(&it.moment))
                })
            };
            let is_awaited = is_awaited && !self.journal.ancestry(task.index).any(is_adopted);
            // The cancellation of an ancestor may have yet to reach the task.
            let mut stops =
                self.journal.ancestry(task.index).skip(1).flat_map(|it| it.all("stop_requested"));
            let is_cancelled = stops.any(|it| (task.created()..call.began).contains(&it.moment));
            if task.parent.is_some()
                && answer.data["reason"] == "approval"
                && is_awaited
                && !is_cancelled
            {
                let is_shown = items(&call.explained["why"]["holds"])
                    .any(|hold| ["approval", "input"].contains(&text(&hold["reason"])));
                self.require(
                    Check::ApprovalSurfacesAtRoot,
                    is_shown,
                    task,
                    call.began,
                    &answer.step,
                );
            }
        }
    }
}

pub(super) fn has_owned(task: &Task, user: &str, moment: u64) -> bool {
    task.events[0].data["owner"] == user
        || task.all("handed_over").any(|event| event.moment < moment && event.data["to"] == user)
}
