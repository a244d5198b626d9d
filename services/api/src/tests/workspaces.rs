//! The order of workspace snapshots. The SDK tests transfer real files.

use serde_json::{Value, json};
use standfast_domain::ids::{StepId, WorkerId};
use standfast_domain::state::record::WorkspaceUpload;
use standfast_domain::state::view::Attempt;
use standfast_engine::commands::workspaces::record_upload;

use super::scenario::{Scenario, step, with};

fn shared(id: &str, needs: &[&str]) -> Value {
    with(step(id, needs), json!({ "workspace": true }))
}

impl Scenario {
    /// Claims a step, and uploads a snapshot whose ID appends the step's to that of its base.
    async fn edit(&self, step: &str, expected_base: &str) -> Value {
        let claim = self.claim(step).await;
        let base = claim["workspace"]["snapshot"].as_str().map(str::to_owned);
        assert_eq!(base.as_deref().unwrap_or_default(), expected_base);
        let number = |name: &str| u32::try_from(claim[name].as_u64().unwrap()).unwrap();
        let (attempt, epoch, worker) =
            (number("attempt"), number("epoch"), WorkerId::new("w").unwrap());
        let at = Attempt { step: StepId::new(step).unwrap(), attempt, epoch, worker };
        let upload =
            WorkspaceUpload { base, snapshot: format!("{expected_base}{step}"), diff: None };
        record_upload(self.world.api.engine(), &self.id(), &at, upload).await.unwrap();
        claim
    }

    async fn save(&self, step: &str, expected_base: &str) {
        self.complete(&self.edit(step, expected_base).await, json!({})).await;
    }
}

#[tokio::test]
async fn steps_run_one_at_a_time_and_a_rewind_reruns_later_ones() {
    let task =
        Scenario::start(json!([shared("a", &[]), shared("b", &["a"]), shared("c", &["a"])])).await;
    let lost = task.edit("a", "").await;
    task.report(&lost, "hand-back", json!({})).await;
    task.save("a", "").await;
    let running = task.edit("b", "a").await;
    assert!(task.claims_nothing().await);
    task.complete(&running, json!({})).await;
    task.save("c", "ab").await;
    task.assert_state("completed").await;
    assert_eq!(task.rewind(json!({ "to": "c" })).await["steps"], json!(["c"]));
    task.save("c", "ab").await;
    assert_eq!(task.rewind(json!({ "to": "b" })).await["steps"], json!(["b", "c"]));
    // Either step can be first.
    let body =
        json!({ "worker": "w", "queue": "default", "handlers": ["echo"], "wait_ms": 10_000 });
    assert_eq!(task.ok("worker", "/v1/claims", body).await["workspace"]["snapshot"], "a");
    task.assert_state("running").await;
}

#[tokio::test]
async fn a_fork_starts_from_its_checkpoint_and_can_be_rewound() {
    let task =
        Scenario::start(json!([shared("a", &[]), shared("b", &["a"]), shared("c", &["b"])])).await;
    for (step, base) in [("a", ""), ("b", "a"), ("c", "ab")] {
        task.save(step, base).await;
    }
    let fork = task.fork(json!({ "from": "b" })).await;
    fork.save("c", "ab").await;
    fork.rewind(json!({ "to": "b" })).await;
    fork.save("b", "a").await;
    fork.assert_state("running").await;
}

#[tokio::test]
async fn an_attempt_that_reuses_a_receipt_keeps_the_files_of_the_one_that_stored_it() {
    let push = with(shared("a", &[]), json!({ "effect": "irreversible" }));
    let task = Scenario::start(json!([push, shared("b", &["a"])])).await;
    let lost = task.edit("a", "").await;
    task.report(&lost, "effects/main.handler", json!({ "class": "irreversible" })).await;
    task.report(&lost, "effects/main.handler/receipt", json!({ "receipt": 1 })).await;
    task.report(&lost, "hand-back", json!({})).await;
    task.run("a", json!({})).await;
    task.save("b", "a").await;
}

#[tokio::test]
async fn an_approval_with_the_workspace_as_evidence_is_void_once_that_changes() {
    let push = with(step("push", &["a"]), json!({ "approval": { "evidence": "workspace" } }));
    let task = Scenario::start(json!([shared("a", &[]), shared("b", &["a"]), push])).await;
    task.save("a", "").await;
    task.save("b", "a").await;
    assert_eq!(task.question("push").await["asked"]["card"]["artifacts"]["workspace"], "a");
    task.answer("ana", "push", "approve").await;
    assert!(task.claims_nothing().await);
    assert_eq!(task.question("push").await["asked"]["card"]["artifacts"]["workspace"], "ab");
    task.answer("ana", "push", "approve").await;
    task.run("push", json!({})).await;
    task.assert_state("completed").await;
}
