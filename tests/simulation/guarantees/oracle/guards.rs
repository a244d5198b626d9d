//! An accepted lease, limit, ceiling, pause or stop is enforced in the whole task tree.

use serde_json::Value;

use super::{Check, Oracle, was_added};
use crate::guarantees::journal::{Event, Run, Task, items, text};
use crate::guarantees::plans::{ATTEMPT_COST, RESTRICTED};

impl Oracle<'_> {
    pub(super) fn check_guards(&self) {
        for run in self.main_runs() {
            for task in self.governing(self.task(run), run.claimed) {
                self.check_lease_end(task, run);
                self.check_pause_and_stop(task, run);
            }
            for task in self.funding(self.task(run), run.claimed) {
                self.check_budget(task, run);
            }
        }
        for (payment, run) in self.requests("pay") {
            for task in self.governing(self.task(run), run.claimed) {
                self.check_lease_terms(task, run, payment.request.class.as_str());
            }
        }
        self.check_undo_of_children();
        self.check_ceiling();
        self.check_limit_holds();
    }

    /// Returns a task and the ancestors whose leases and holds apply to it. A child that is planned
    /// to outlive its parent has its own lease from the start.
    fn governing(&self, task: &Task, moment: u64) -> Vec<&Task> {
        let mut tasks: Vec<&Task> = self.attached(task, moment).collect();
        let outlives =
            |task: &&Task| self.definition(task, &task.parent_step)["on_stop"] == "detach";
        tasks.truncate(tasks.iter().position(outlives).map_or(usize::MAX, |last| last + 1));
        tasks
    }

    /// Returns a task and the ancestors whose limits it draws on. A detached task draws on the
    /// budgets that existed when it was started, until it gets a grant.
    fn funding(&self, task: &Task, moment: u64) -> Vec<&Task> {
        let mut tasks = self.governing(task, moment);
        let last = tasks[tasks.len() - 1];
        let starter =
            last.parent.filter(|_| self.definition(last, &last.parent_step)["join"] == "none");
        let mut below = self.journal.tasks.iter().filter(|it| {
            self.journal.ancestry(it.index).any(|ancestor| ancestor.index == last.index)
        });
        let is_granted = below.any(|it| it.between(0, moment).any(|it| self.is_grant(it, "limit")));
        if let Some(starter) = starter.filter(|_| !is_granted) {
            let starter = &self.journal.tasks[starter];
            let mut plans = starter.between(0, last.created());
            let plan =
                plans.rfind(|it| it.kind == "children_planned" && it.step == last.parent_step);
            let started = plan.map_or(last.created(), |it| it.moment);
            let owners = self.funding(starter, moment).into_iter();
            tasks.extend(owners.filter(|owner| self.budget(owner, started).is_some()));
        }
        tasks
    }

    /// Returns the lease terms that were accepted for a task before a moment, and since when.
    fn leases<'a>(&'a self, task: &'a Task, moment: u64) -> impl Iterator<Item = (u64, &'a Value)> {
        let planned =
            task.parent.is_none().then(|| (0, &self.journal.jobs[task.job].plan["lease"]));
        let changes = task.all("lease_changed").filter(move |event| event.moment < moment);
        let changes = changes.filter_map(|it| Some((it.moment, &self.call(it)?.body["lease"])));
        planned.into_iter().chain(changes)
    }

    pub(super) fn is_grant(&self, event: &Event, reason: &str) -> bool {
        self.call(event).is_some_and(|call| call.body["answer"] == "grant")
            && event.data["reason"] == reason
    }

    /// Returns when the server learned the class of a run's effect: at its intent, unless the step
    /// declares it.
    fn class_known(&self, run: &Run) -> u64 {
        let task = self.task(run);
        let mut intents = task.all("effect_intended").filter(|it| {
            it.step == run.step
                && it.moment > run.claimed
                && it.data["intent"]["attempt"] == run.attempt
        });
        let is_declared = !self.definition(task, &run.step)["effect"].is_null();
        intents.next().filter(|_| !is_declared).map_or(run.claimed, |it| it.moment)
    }

    fn check_lease_terms(&self, task: &Task, run: &Run, class: &str) {
        for (since, lease) in self.leases(task, run.claimed) {
            let excludes = |field: &str, name: &str| {
                lease.get(field).is_some_and(|allowed| !items(allowed).any(|it| it == name))
            };
            if excludes("tools", "pay") || excludes("effects", class) {
                let until =
                    if excludes("tools", "pay") { run.claimed } else { self.class_known(run) };
                let is_granted = self.events("hold_answered").any(|(answered, event)| {
                    self.journal.ancestry(answered.index).any(|it| it.index == task.index)
                        && (since..until).contains(&event.moment)
                        && self.is_grant(event, "lease")
                });
                let is_widened = self.leases(task, until).any(|(at, lease)| {
                    at > since && items(&lease["tools"]).any(|tool| tool == "pay")
                });
                self.require_of_run(Check::LeaseAllowsPayment, is_granted || is_widened, run);
            }
            if items(&lease["approve"]).any(|it| it == class) {
                let terms = serde_json::json!({ "on_expiry": {} });
                self.require_of_run(
                    Check::LeaseApprovalIsGiven,
                    self.is_approved(run, &terms),
                    run,
                );
            }
        }
    }

    fn check_lease_end(&self, task: &Task, run: &Run) {
        let duration_ms = |lease: &Value| {
            Some(1_000 * lease["for"].as_str()?.strip_suffix('s')?.parse::<i64>().ok()?)
        };
        let mut duration = self.leases(task, 0).find_map(|(_, lease)| duration_ms(lease));
        let mut ends_at = duration.map(|duration| task.events[0].time() + duration);
        for event in task.between(0, run.claimed) {
            let Some(call) = self.call(event) else { continue };
            if call.body["action"] == "revoke" {
                ends_at = Some(i64::MIN);
            } else if call.body["lease"]["for"].is_string() || self.is_grant(event, "lease_expired")
            {
                duration = duration_ms(&call.body["lease"]).or(duration);
                ends_at = duration.map(|duration| event.time() + duration);
            }
        }
        if let Some(ends_at) = ends_at {
            let claim = self.task(run).between(run.claimed - 1, u64::MAX).next().unwrap();
            let holds = claim.data["started_at"].as_i64().unwrap() <= ends_at;
            self.require_of_run(Check::LeaseHasNotEnded, holds, run);
        }
    }

    /// Returns since when a task has had a budget, and how many attempts it allows at a moment.
    fn budget(&self, task: &Task, moment: u64) -> Option<(u64, usize)> {
        let limit = |(since, lease): (u64, &Value)| Some((since, lease["limits"]["usd"].as_u64()?));
        let limits: Vec<(u64, u64)> = self.leases(task, moment).filter_map(limit).collect();
        let (changed, mut limit) = *limits.last()?;
        let mut events = task.between(changed, moment);
        // The product chooses the size of a grant, and announces it in the same commit.
        if let Some(grant) = events.rfind(|event| self.is_grant(event, "limit")) {
            let change = task.all("lease_changed").find(|event| event.commit == grant.commit)?;
            limit = change.data["terms"]["limits"]["usd"]["limit"].as_u64()? / ATTEMPT_COST;
        }
        Some((limits[0].0, usize::try_from(limit).unwrap()))
    }

    fn check_budget(&self, task: &Task, run: &Run) {
        let Some((since, limit)) = self.budget(task, run.claimed) else { return };
        let charged = self.main_runs().filter(|other| {
            (since..run.claimed).contains(&other.claimed)
                && self
                    .funding(self.task(other), run.claimed)
                    .iter()
                    .any(|it| it.index == task.index)
                && self.task(other).all("step_succeeded").any(|success| {
                    success.step == other.step
                        && success.data["attempt"] == other.attempt
                        && success.data["cost_usd_micros"] == ATTEMPT_COST
                })
        });
        self.require_of_run(Check::BudgetIsKept, charged.count() < limit, run);
    }

    /// A task asks for more only when the tasks that draw on a budget could have spent it.
    fn check_limit_holds(&self) {
        for (task, held) in self.events("task_held").chain(self.events("step_held")) {
            let mut steps = self.journal.jobs[task.job].steps.values();
            let mut tasks = self.journal.tasks.iter().filter(|other| other.job == task.job);
            let has_fixed_shares = tasks.any(|task| task.all("detached").next().is_some())
                || steps.any(|step| step["on_stop"] == "detach");
            let is_planned = !self.journal.is_app(task);
            if held.data["hold"]["reason"] != "limit" || has_fixed_shares || !is_planned {
                continue;
            }
            // A detached task is held itself, because its starter may have ended.
            let is_detached = self.journal.ancestry(task.index).any(|it| it.detached.is_some());
            let owners = self.journal.ancestry(task.index);
            let holds = owners.take(if is_detached { usize::MAX } else { 1 }).any(|owner| {
                let claims = self.events("claimed").filter(|(other, claim)| {
                    claim.moment < held.moment
                        && self.journal.ancestry(other.index).any(|it| it.index == owner.index)
                });
                self.budget(owner, held.moment).is_some_and(|(_, limit)| claims.count() >= limit)
            });
            let message = text(&held.data["hold"]["message"]);
            self.require(Check::BudgetIsShared, holds, task, held.moment, message);
        }
    }

    fn check_pause_and_stop(&self, task: &Task, run: &Run) {
        let mut below = self.journal.ancestry(run.task).take_while(|it| it.index != task.index);
        let is_awaited = below.any(|it| self.definition(it, &it.parent_step)["on_stop"] == "wait");
        let (mut is_paused, mut is_stopped) = (false, false);
        // Claims are not logged, so the journal lists them last in their commit. A pause or stop in
        // that commit was still unacknowledged, and may have been decided after the claim.
        let commit = task.all("claimed").find(|it| it.moment == run.claimed).map(|it| it.commit);
        for event in task.between(0, run.claimed) {
            match event.kind.as_str() {
                "task_held" | "stop_requested" if Some(event.commit) == commit => {}
                "task_held" if event.data["hold"]["reason"] == "paused" => is_paused = true,
                "task_released" if event.data["reason"] == "paused" => is_paused = false,
                "task_failing" => is_paused = false,
                "stop_requested" => (is_paused, is_stopped) = (false, !is_awaited),
                _ => {}
            }
        }
        self.require_of_run(Check::PauseAndStopApply, !is_paused && !is_stopped, run);
    }

    /// A stop with `undo` covers the payments of child tasks, including those that have ended.
    fn check_undo_of_children(&self) {
        for (payment, run) in self.requests("pay") {
            let (task, root) = (self.task(run), self.journal.root(run.task));
            let stop = root.events.iter().find(|it| {
                (it.kind == "stop_requested" && it.data["mode"] == "undo")
                    || it.data["change"] == "reopened_for_undo"
            });
            let Some(stop) = stop else { continue };
            let follows_root = self.journal.ancestry(run.task).all(|task| {
                let on_stop = &self.definition(task, &task.parent_step)["on_stop"];
                task.detached.is_none() && on_stop.is_null()
            });
            // A task that the user chose to leave running relies on the payment that has its key,
            // so that payment must not be refunded.
            let owner = payment.request.key.split('/').next().and_then(|id| self.journal.find(id));
            let is_of_kept_task = owner.is_some_and(|it| {
                let owner = &self.journal.tasks[it];
                let was_open = |rewind| owner.all("task_ended").all(|end| end.moment > rewind);
                it != task.index && self.kept_at(owner).is_some_and(was_open)
            });
            if task.parent.is_some()
                && follows_root
                && self.definition(task, &run.step)["undo"].is_object()
                && self.confirmation(payment).is_some_and(|event| event.moment < stop.moment)
            {
                let is_undone = task.all("undo_added").any(|undo| undo.step.starts_with(&run.step));
                let holds = is_undone != is_of_kept_task;
                self.require(Check::UndoReachesChildren, holds, task, stop.moment, &run.step);
            }
        }
    }

    /// A user who may not use `pay` can neither choose its amount nor run it in a fork.
    fn check_ceiling(&self) {
        let calls = self.journal.calls.iter().enumerate();
        for (number, call) in calls.filter(|(_, call)| call.user == RESTRICTED) {
            let amended = call.body["inputs"].as_object().into_iter().flatten();
            let corrected = [&call.body["input"], &call.body["output"]["value"]];
            let supplied = amended.map(|(_, input)| input).chain(corrected);
            for run in self.main_runs().filter(|run| run.handler == "pay") {
                // Only the submitter's ceiling applies to steps that are added after the call.
                let mut step = &run.step;
                let is_added_later = self.journal.ancestry(run.task).any(|task| {
                    let own = std::mem::replace(&mut step, &task.parent_step);
                    was_added(task, own, call.began, run.claimed)
                });
                let holds = self.journal.root(run.task).fork_call != Some(number)
                    && (is_added_later
                        || supplied.clone().all(|input| input["cents"] != run.input["cents"]));
                self.require_of_run(Check::CeilingApplies, holds, run);
            }
        }
    }
}
