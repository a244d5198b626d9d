//! The structured items of stop previews and reports.

use std::borrow::Cow;

use standfast_domain::ids::StepId;
use standfast_domain::plan::OnStop;
use standfast_domain::queries::stop_plan::{
    ItemOutcome, PlanItem, PlannedAction, SettledItem, StopSubject,
};
use standfast_domain::state::hold::{Answer, HoldReason};
use standfast_domain::state::record::MAIN_EFFECT;
use standfast_domain::time::Time;
use standfast_engine::queries::records::TaskRecords;
use standfast_protocol::holds::AnswerView;
use standfast_protocol::stops::StopItem;

use super::super::hold;
use crate::views::text::plain;

/// Renders an item of a preview.
pub(super) fn item(base: &TaskRecords, item: &PlanItem) -> StopItem {
    let mut shown = common(item);
    if item.action == PlannedAction::NeedsAnswer
        && let StopSubject::Effect { step, name, .. } = &item.subject
    {
        shown.settled_by = hold::ends_by(base, HoldReason::UncertainEffect);
        shown.answers = settling(&task_of(base, item), step, name).into();
    }
    shown
}

/// Renders an item of a report.
pub(super) fn settled(base: &TaskRecords, settled: &SettledItem) -> StopItem {
    let how = match settled.outcome {
        ItemOutcome::NotApplied(how) => Some(how.as_str().to_owned()),
        ItemOutcome::Failed(class) => class.map(|class| class.as_str().to_owned()),
        _ => None,
    };
    let (settled_by, answers) = to_settle(base, settled);
    StopItem {
        became: Some(settled.outcome.as_str().to_owned()),
        how,
        became_at: settled.at.map(Time::rfc3339),
        since_stop: settled.since_stop,
        told_late: settled.reported_late,
        settled_by,
        answers,
        ..common(&settled.item)
    }
}

/// Returns who must resolve an item, and the possible answers.
pub(super) fn to_settle(
    base: &TaskRecords,
    settled: &SettledItem,
) -> (Vec<String>, Vec<AnswerView>) {
    if !super::is_unresolved(settled) {
        return (Vec::new(), Vec::new());
    }
    let base = &*task_of(base, &settled.item);
    if let Some((step, held)) = &settled.hold {
        return (hold::ends_by(base, held.reason), hold::answers(base, Some(step), held, None));
    }
    match (&settled.outcome, &settled.item.subject) {
        (ItemOutcome::NeedsAnswer, StopSubject::Effect { step, name, .. }) => {
            let by = hold::ends_by(base, HoldReason::UncertainEffect);
            // Nothing waits for it any more: one for which a step does is held.
            (by, settling(base, step, name).map(hold::without_effect).into())
        }
        _ => (Vec::new(), Vec::new()),
    }
}

/// Returns the answers that resolve an uncertain side effect.
fn settling(base: &TaskRecords, step: &StepId, name: &str) -> [AnswerView; 2] {
    let effect = (name != MAIN_EFFECT).then_some(name);
    let about = hold::AnswerTarget { step: Some(step), effect, digest: None };
    let reason = HoldReason::UncertainEffect;
    let answers = [Answer::Happened, Answer::NotHappened];
    answers.map(|answer| hold::answer_view(base, about, reason, answer))
}

fn common(item: &PlanItem) -> StopItem {
    let (kind, id) = named(&item.subject);
    let attempt = match &item.subject {
        StopSubject::Attempt { attempt, .. } => Some(*attempt),
        StopSubject::Effect { .. }
        | StopSubject::Step { .. }
        | StopSubject::Hold { .. }
        | StopSubject::Deadline
        | StopSubject::Finally { .. } => item.attempt,
    };
    let reason = match &item.subject {
        StopSubject::Hold { reason, .. } => Some(*reason),
        StopSubject::Effect { .. }
        | StopSubject::Attempt { .. }
        | StopSubject::Step { .. }
        | StopSubject::Deadline
        | StopSubject::Finally { .. } => item.reason,
    };
    StopItem {
        kind: kind.to_owned(),
        id: qualified(item, id),
        step: item.step().map(|step| qualified(item, step.to_string())),
        now: item.state.as_str().to_owned(),
        fate: item.action.as_str().to_owned(),
        position: match item.action {
            PlannedAction::Undone { position } => Some(position),
            _ => None,
        },
        class: item.class.map(|class| class.as_str().to_owned()),
        target: item.target.as_deref().map(plain),
        says: item.says.as_deref().map(plain),
        open_children: item.open_children,
        on_stop: match item.on_stop {
            OnStop::Stop => None,
            OnStop::Wait => Some("wait".to_owned()),
            OnStop::Detach => Some("detach".to_owned()),
        },
        undo: item.own_undo().map(ToString::to_string),
        since: item.since.map(Time::rfc3339),
        due: item.due.map(Time::rfc3339),
        worker: item.worker.as_ref().map(ToString::to_string),
        attempt,
        reason: reason.map(|reason| reason.as_str().to_owned()),
        request_sha256: item.request_sha256.clone(),
        receipt_sha256: item.receipt_sha256.clone(),
        ..StopItem::default()
    }
}

/// Returns an item's kind and its ID within the task.
fn named(subject: &StopSubject) -> (&'static str, String) {
    match subject {
        StopSubject::Effect { step, name, generation } => {
            ("effect", format!("{step}/{name}/{generation}"))
        }
        StopSubject::Attempt { step, attempt } => ("attempt", format!("{step}#{attempt}")),
        StopSubject::Step { step } => ("step", step.to_string()),
        StopSubject::Hold { reason, by: Some(by) } => ("hold", format!("{reason}:{by}")),
        StopSubject::Hold { reason, by: None } => ("hold", reason.to_string()),
        StopSubject::Deadline => ("deadline", "deadline".to_owned()),
        StopSubject::Finally { step } => ("finally", step.to_string()),
    }
}

/// Names an item for people: an effect by its step, and by itself where a step may have several.
pub(crate) fn label(item: &PlanItem) -> String {
    qualified(item, subject_label(&item.subject))
}

/// Prefixes a name with the ID of the child task that an item belongs to.
fn qualified(item: &PlanItem, name: String) -> String {
    match &item.task {
        Some(task) => format!("{task}/{name}"),
        None => name,
    }
}

/// Returns records under the ID of the item's task, so that suggested commands address that task.
fn task_of<'a>(base: &'a TaskRecords, item: &PlanItem) -> Cow<'a, TaskRecords> {
    match &item.task {
        Some(task) => Cow::Owned(TaskRecords { task: task.clone(), ..base.clone() }),
        None => Cow::Borrowed(base),
    }
}

fn subject_label(subject: &StopSubject) -> String {
    match subject {
        StopSubject::Effect { step, name, generation } => {
            let named = match name.as_str() {
                MAIN_EFFECT => step.to_string(),
                name => format!("{step}/{name}"),
            };
            match generation {
                1 => named,
                _ => format!("{named} (generation {generation})"),
            }
        }
        StopSubject::Attempt { step, .. }
        | StopSubject::Step { step }
        | StopSubject::Finally { step } => step.to_string(),
        StopSubject::Hold { .. } | StopSubject::Deadline => named(subject).1,
    }
}
