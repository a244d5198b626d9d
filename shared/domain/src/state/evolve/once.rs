//! Keeps an operator's answer about a `once` key until the step's next claim.

use crate::error::DecideError;
use crate::ids::StepId;
use crate::state::hold::Answer;
use crate::state::record::{OnceAnswer, StepStatus};
use crate::state::view::View;

pub(super) fn answered(view: &mut View, step: &StepId, answer: Answer) -> Result<(), DecideError> {
    view.edit_step(step, |state| {
        let StepStatus::Held { hold } = &state.status else { return };
        state.once_answer = hold.effect.as_ref().map(|held| {
            let request_sha256 = held.request_sha256.clone().unwrap_or_default();
            let key = held.key.clone();
            Box::new(OnceAnswer { answer, round: state.round, key, request_sha256 })
        });
    })
}
