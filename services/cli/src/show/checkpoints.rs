//! The checkpoints of a task, as a table.

use standfast_protocol::checkpoints::{CheckpointView, NextEvent};

use super::quantities::when;
use super::table::Table;
use crate::output::OutputStyle;

/// Lists checkpoints, one per line.
pub fn lines(checkpoints: &[CheckpointView], look: &OutputStyle) -> Vec<String> {
    if checkpoints.is_empty() {
        return vec!["no checkpoints: no steps have finished yet".to_owned()];
    }
    let mut table = Table::new(&[
        ("NUMBER", 7),
        ("WHEN", 24),
        ("STEP", 28),
        ("STATE", 9),
        ("ROUND", 5),
        ("NAME", 20),
        ("EFFECTS", 7),
        ("ARTIFACTS", 24),
        ("NEXT", usize::MAX),
    ]);
    for checkpoint in checkpoints {
        let artifacts = checkpoint.artifacts.iter().map(|artifact| artifact.name.as_str());
        table.row(vec![
            checkpoint.sequence.to_string(),
            when(&checkpoint.at, look),
            checkpoint.step.clone(),
            checkpoint.state.to_string(),
            checkpoint.round.to_string(),
            checkpoint.name.clone().unwrap_or_default(),
            checkpoint.effects_landed.to_string(),
            artifacts.collect::<Vec<_>>().join(", "),
            match &checkpoint.next_action {
                Some(action) => action.clone(),
                None => checkpoint.next.iter().map(next).collect::<Vec<_>>().join(", "),
            },
        ]);
    }
    table.lines(look)
}

/// Describes an event. A step that became ready is shown by its ID alone.
fn next(event: &NextEvent) -> String {
    let what = event.kind.replace('_', " ");
    match &event.step {
        Some(step) if event.kind == "step_ready" => step.clone(),
        Some(step) => format!("{step}: {}", what.strip_prefix("step ").unwrap_or(&what)),
        None => what,
    }
}

#[cfg(test)]
mod tests {
    use standfast_protocol::checkpoints::CheckpointArtifact;
    use standfast_protocol::steps::StepState;

    use super::*;
    use crate::output::samples::terminal;

    #[test]
    fn checkpoints_are_listed_with_their_next_events() {
        let event = |kind: &str, step: Option<&str>| NextEvent {
            sequence: 9,
            kind: kind.to_owned(),
            step: step.map(str::to_owned),
        };
        let draft = CheckpointView {
            sequence: 8,
            at: "2026-11-29T14:02:11.000Z".to_owned(),
            step: "draft".to_owned(),
            state: StepState::Succeeded,
            round: 1,
            name: Some("drafted".to_owned()),
            next_action: None,
            artifacts: vec![CheckpointArtifact {
                name: "out/notes.md".to_owned(),
                bytes: 12,
                sha256: "ab".repeat(32),
            }],
            effects_landed: 0,
            next: vec![event("step_ready", Some("review")), event("step_held", Some("pay"))],
        };
        let pay = CheckpointView {
            sequence: 14,
            step: "pay".to_owned(),
            state: StepState::Failed,
            name: None,
            artifacts: Vec::new(),
            effects_landed: 1,
            next: vec![event("task_ended", None)],
            ..draft.clone()
        };
        insta::assert_snapshot!(lines(&[draft, pay], &terminal(120)).join("\n"));
        assert_eq!(lines(&[], &terminal(120)).len(), 1);
    }
}
