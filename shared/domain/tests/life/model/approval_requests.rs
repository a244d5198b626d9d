//! Helpers for approval requests and input requests.

use std::collections::BTreeSet;

use standfast_domain::ids::{Principal, StepId};
use standfast_domain::rules::permissions::Groups;
use standfast_domain::rules::{ApprovalDecision, Command, Escalation, Verdict};
use standfast_domain::state::record::{Key, Record};

use super::harness::{CommandResult, DomainHarness};
use super::plans::id;

impl DomainHarness {
    /// Returns the digest of a step's current or most recent request.
    pub fn request_digest(&mut self, step: &StepId) -> Option<String> {
        match self.store.load(&Key::Step(step.clone())).0 {
            Some(Record::Step(state)) => state.ask.map(|request| request.digest),
            _ => None,
        }
    }
}

/// Builds a response to a request, from a caller who may answer for the task.
pub fn answer_to(step: StepId, verdict: Verdict, digest: Option<String>) -> Command {
    let groups = Groups::Named(BTreeSet::new());
    let note = None;
    Command::DecideApproval(Box::new(ApprovalDecision {
        step,
        verdict,
        digest,
        note,
        groups,
        may_answer: true,
        has_link: false,
    }))
}

/// Builds a command that adds an approver to a request.
pub fn escalation(step: StepId, to: Principal, is_admin: bool) -> Command {
    let groups = Groups::Named(BTreeSet::new());
    let (reason, may_answer) = (None, true);
    Command::Escalate(Box::new(Escalation { step, to, reason, groups, may_answer, is_admin }))
}

/// Responds to a step's current request as `who`.
pub fn say(world: &mut DomainHarness, step: &str, who: &str, verdict: Verdict) -> CommandResult {
    let digest = world.request_digest(&id(step));
    world.person = Principal::new(who).expect("a principal");
    world.run(0, answer_to(id(step), verdict, digest))
}

/// Approves a step's current request as `who`.
pub fn approve(world: &mut DomainHarness, step: &str, who: &str) -> CommandResult {
    say(world, step, who, Verdict::Approve)
}
