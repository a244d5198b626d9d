//! Tests of domain batches with the real expression evaluator.

use std::collections::BTreeSet;
use std::sync::Arc;

use serde_json::json;
use standfast_domain::amounts::Amounts;
use standfast_domain::commit::CommitId;
use standfast_domain::commit::batch::{
    BATCH_CHANGES_MAX, BatchCommand, BatchContext, ChainedClaim, DecidedBatch, decide_batch,
};
use standfast_domain::ids::{HandlerName, Principal, Queue, TaskId, WorkerId};
use standfast_domain::rules::Command;
use standfast_domain::state::outcome::{Outcome, Success};
use standfast_domain::state::record::{EffectClass, StepState};
use standfast_domain::state::view::Attempt;
use standfast_domain::time::Span;

use super::*;
use crate::commands::submission::{HandlerCatalog, SubmissionInput, prepare_submission};

const CONTEXT: BatchContext<'_> = BatchContext {
    now: Time(1_000),
    changes_max: BATCH_CHANGES_MAX,
    evaluator: &ExpressionEvaluator,
    notifies: false,
    pause: None,
    recovered_at: None,
    jitter: true,
};

struct AnyHandler;

impl HandlerCatalog for AnyHandler {
    fn check(&self, _: &str, _: &serde_json::Value) -> Option<Vec<(String, String)>> {
        Some(Vec::new())
    }

    fn effect_class(&self, _: &str, _: &serde_json::Value) -> Result<EffectClass, String> {
        Ok(EffectClass::None)
    }
}

/// The view of a task that was just submitted.
fn submitted_view(body: serde_json::Value) -> View {
    let by = Principal::local();
    let submitted = SubmissionInput { body, plan_dir: None, by, key: None, traceparent: None };
    let submission =
        prepare_submission(submitted, Span::from_secs(60), &AnyHandler, &BTreeSet::new());
    let mut view = View::for_missing_task(TaskId::random([1; 16]));
    let submit = Command::Submit(Box::new(submission.expect("a valid plan")));
    decided(&mut view, &submit, 1);
    view.commit_applied(CommitId(1));
    view
}

fn decided(view: &mut View, command: &Command, id: u64) -> Box<DecidedBatch> {
    let actor = Principal::local();
    let asked = [BatchCommand { command, actor: &actor, wanted_keys: &[], chained_claim: None }];
    match decide_batch(view, &asked, &[], &CONTEXT) {
        Ok(mut decided) => {
            decided.stage(view, CommitId(id)).expect("the decided records are loaded");
            decided
        }
        Err(error) => panic!("failed to decide on a fully loaded view: {error:?}"),
    }
}

fn succeeded(at: Attempt) -> Command {
    let outcome = Box::new(Outcome::Succeeded(Success {
        result: None,
        output: Payload::Inline(json!(null)),
        artifacts: Vec::new(),
        checkpoint: None,
        added_steps: Vec::new(),
    }));
    Command::CompleteAttempt { at, outcome, added: Vec::new(), cost: Amounts::default() }
}

#[test]
fn a_late_result_gets_no_chained_claim() {
    let step = |id: &str, needs: &[&str]| json!({"id": id, "uses": "exec", "needs": needs});
    let steps = [step("late", &[]), step("good", &[]), step("next", &["good"])];
    let mut view = submitted_view(json!({"kind": "test", "steps": steps}));
    let worker = WorkerId::new("w").expect("a valid name");
    let chained_claim = ChainedClaim {
        queue: Queue::new("default").expect("a valid name"),
        worker: worker.clone(),
        principal: Principal::local(),
        length: Span::from_secs(30),
        handlers: Arc::new([HandlerName::new("exec").expect("a valid name")].into()),
        request: None,
    };
    let claims =
        ["late", "good"].map(|id| chained_claim.claim(StepId::new(id).expect("a valid name"), 1));
    for (id, command) in (2..).zip(&claims) {
        assert_eq!(decided(&mut view, command, id).changed, [true]);
        view.commit_applied(CommitId(id));
    }
    let epoch = view.gate().expect("the record is loaded").epoch;
    let at = |step| {
        let step = StepId::new(step).expect("a valid name");
        Attempt { step, attempt: 1, epoch, worker: worker.clone() }
    };
    let step = StepId::new("late").expect("a valid name");
    decided(&mut view, &Command::StopAttempt { step, attempt: 1, reason: None }, 4);
    view.commit_applied(CommitId(4));
    let (late, good) = (succeeded(at("late")), succeeded(at("good")));
    let actor = Principal::local();
    let asked = [&late, &good].map(|command| BatchCommand {
        command,
        actor: &actor,
        wanted_keys: &[],
        chained_claim: Some(&chained_claim),
    });
    let decided = decide_batch(&mut view, &asked, &[], &CONTEXT);
    let Ok(decided) = decided else { panic!("a new task's view is fully loaded") };
    assert_eq!(decided.changed, [true, true], "the late result is recorded");
    assert_eq!(decided.chained_claims.into_keys().collect::<Vec<_>>(), [1]);
}

#[test]
fn a_release_reevaluates_its_step_and_ignores_a_stale_resolution() {
    let body = json!({
        "kind": "test",
        "input": {"n": 7},
        "steps": [{"id": "a", "uses": "exec", "with": {"n": "${{ input.n }}"}}],
    });
    let mut view = submitted_view(body);
    let step = StepId::new("a").expect("a valid name");
    let (resolution, state) = (Key::Resolution(step.clone(), 2), Key::Step(step.clone()));
    let again = StepState { round: 2, ..StepState::pending(0) };
    view.load(state, Some(Record::Step(again)), Some(CommitId(1)));
    view.load(Key::Gate, None, None);
    view.load(resolution.clone(), None, None);
    let stale = Resolution::Run {
        with: Some(json!({"n": 1})),
        check: None,
        description: None,
        is_exempt: false,
    };
    decided(&mut view, &Command::ReleaseStep { step, resolution: stale, reads: Box::default() }, 2);
    let found = view.get(&resolution).expect("the record is loaded");
    assert_eq!(found, Some(&Record::Value(json!({"n": 7}))));
}

#[test]
fn effect_labels_are_evaluated_at_release_and_covered_by_the_approval() {
    use standfast_domain::queries::stop_plan;
    use standfast_domain::state::record::StopMode;

    let digest = |approval: bool, says: &str, target: &str| {
        let effect = json!({"class": "irreversible", "says": says, "target": target});
        let step = json!({"id": "a", "uses": "exec", "effect": effect, "approval": approval});
        let view = submitted_view(json!({"kind": "test", "input": {"n": 7}, "steps": [step]}));
        let item = stop_plan::plan(&view, StopMode::Halt).unwrap().items.remove(0);
        assert_eq!((item.says.as_deref(), item.target.as_deref()), (Some("Pay 7"), Some("7")));
        view.step(&StepId::new("a").unwrap())
            .unwrap()
            .ask
            .as_ref()
            .map(|request| request.digest.clone())
    };
    for approval in [false, true] {
        let templated = digest(approval, "Pay ${{ input.n }}", "${{ input.n }}");
        assert_eq!(templated, digest(approval, "Pay 7", "7"));
    }
}
