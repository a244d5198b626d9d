//! Checks that a worker still holds its attempt.

use std::borrow::Cow;

use super::View;
use crate::error::{CommandRejection, DecideError};
use crate::ids::StepId;
use crate::state::record::{Header, Key, StepState};

/// Identifies an attempt and the worker that claims to hold it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Attempt {
    pub step: StepId,
    pub attempt: u32,
    /// The epoch it started in.
    pub epoch: u32,
    pub worker: crate::ids::WorkerId,
}

impl View {
    /// The single fencing check. Returns the header and the step's state if the worker still holds
    /// this attempt in this epoch.
    pub fn attempt(&self, at: &Attempt) -> Result<(&Header, Cow<'_, StepState>), DecideError> {
        let claim_key = Key::Claim(at.step.clone());
        self.require([Key::Header, Key::Gate, Key::Step(at.step.clone()), claim_key])?;
        self.require([Key::Definition(at.step.clone())])?;
        let header = self.header()?;
        let state = self.step(&at.step)?;
        let held = self.claim(&at.step)?.is_some_and(|claim| {
            claim.attempt == at.attempt && claim.worker == at.worker && claim.epoch == at.epoch
        });
        if held && state.attempt == at.attempt && self.gate()?.epoch == at.epoch {
            return Ok((header, state));
        }
        Err(CommandRejection::Fenced { step: at.step.clone(), attempt: at.attempt }.into())
    }
}
