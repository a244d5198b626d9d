//! People who are asked, and answer.

use std::collections::BTreeSet;

use standfast_domain::ids::{Principal, StepId};
use standfast_domain::rules::permissions::Groups;
use standfast_domain::rules::{AskAnswer, Command, Escalation, Verdict};
use standfast_domain::state::record::{Key, Record};

use super::harness::{CommandResult, DomainHarness};
use super::plans::id;

impl DomainHarness {
    /// Gives the digest of what a step asks, or asked last.
    pub fn asked_digest(&mut self, step: &StepId) -> Option<String> {
        match self.store.load(&Key::Step(step.clone())).0 {
            Some(Record::Step(state)) => state.ask.map(|ask| ask.digest),
            _ => None,
        }
    }
}

/// Makes what somebody says who may answer for the task.
pub fn answer_to(step: StepId, verdict: Verdict, digest: Option<String>) -> Command {
    let groups = Groups::Named(BTreeSet::new());
    let note = None;
    Command::AnswerAsk(Box::new(AskAnswer {
        step,
        verdict,
        digest,
        note,
        groups,
        may_answer: true,
    }))
}

/// Makes the wish that somebody else is asked too.
pub fn escalation(step: StepId, to: Principal, is_admin: bool) -> Command {
    let groups = Groups::Named(BTreeSet::new());
    let (reason, may_answer) = (None, true);
    Command::Escalate(Box::new(Escalation { step, to, reason, groups, may_answer, is_admin }))
}

/// Says something to what a step asks now.
pub fn say(world: &mut DomainHarness, step: &str, who: &str, verdict: Verdict) -> CommandResult {
    let digest = world.asked_digest(&id(step));
    world.person = Principal::new(who).expect("a principal");
    world.run(0, answer_to(id(step), verdict, digest))
}

/// Approves what a step asks now.
pub fn approve(world: &mut DomainHarness, step: &str, who: &str) -> CommandResult {
    say(world, step, who, Verdict::Approve)
}
