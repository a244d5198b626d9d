//! Results that are published to the queue in `standfast-result-to`.

use standfast_domain::amounts::Amounts;
use standfast_domain::error::CommandRejection;
use standfast_domain::ids::StepId;
use standfast_domain::rules::ClaimStep;
use standfast_domain::rules::{Command, RewindRequest, RewindTarget};
use standfast_domain::state::hold::Answer;
use standfast_domain::state::outcome::{Failure, FailureClass, Outcome, Payload, Success};
use standfast_domain::state::view::Attempt;
use standfast_domain::time::Span;
use standfast_engine::queries::verify::verify;
use standfast_protocol::amqp::RESULT_TO_HEADER;
use standfast_protocol::results::{ResultLine, ResultStatus};

use super::*;

fn task() -> TaskId {
    TaskId::keyed(&Principal::new("user:ana").unwrap(), "m1")
}

fn step() -> StepId {
    StepId::new("a").unwrap()
}

fn success(output: Payload) -> Outcome {
    Outcome::Succeeded(Success {
        output,
        artifacts: Vec::new(),
        checkpoint: None,
        added_steps: Vec::new(),
        result: None,
    })
}

impl IntakeFixture {
    async fn submit_for(&self, queue: &str) -> Result<IntakeAnswer, IntakeError> {
        self.broker.inner.open_reply(queue);
        let mut message = delivery("user:ana", None);
        message.headers.push((RESULT_TO_HEADER.to_owned(), queue.to_owned()));
        self.intake.submit(&message).await
    }

    async fn execute(&self, command: Command) -> Result<(), EngineError> {
        self.intake.engine.execute(&task(), command, Principal::local(), Vec::new()).await.map(drop)
    }

    async fn attempt(&self, attempt: u32, outcome: Outcome) {
        let (worker, length) = (WorkerId::new("w").unwrap(), Span::from_secs(60));
        let at = Attempt { step: step(), attempt, epoch: 1, worker: worker.clone() };
        let claim = Command::ClaimStep(ClaimStep::new(step(), worker, length));
        self.execute(claim).await.unwrap();
        let (outcome, added, cost) = (Box::new(outcome), Vec::new(), Amounts::default());
        self.execute(Command::CompleteAttempt { at, outcome, added, cost }).await.unwrap();
    }

    async fn published(&self, queue: &str) -> Vec<BrokerMessage> {
        self.intake.engine.close_outbox(PUBLISH_TIMEOUT).await;
        self.broker.inner.take_replies(queue)
    }

    /// A follow-up commit that is still in flight may carry the last removal. The store applies
    /// writes in order, so one more write waits for it.
    async fn assert_outbox_is_cleared(&self) {
        let entry = IndexChange::add(("other", "barrier".to_owned()));
        self.intake.engine.change_indexes(Scope::Installation, vec![entry]).await.unwrap();
        assert_eq!(self.outbox().await, Vec::<String>::new());
    }

    /// Returns the ID and body of the only new message in a queue.
    async fn result(&self, queue: &str) -> (String, ResultLine) {
        let [message] = self.published(queue).await.try_into().expect("one message");
        assert_eq!(message.correlation_id.as_deref(), Some("m1"));
        (message.message_id, serde_json::from_slice(&message.body).unwrap())
    }
}

#[tokio::test]
async fn a_result_is_published_each_time_the_task_stops_being_pending() {
    let world = world();
    assert!(world.submit_for("results").await.is_ok());
    world.execute(Command::Pause { reason: None }).await.unwrap();
    assert!(world.published("results").await.is_empty());
    world.execute(Command::Resume { reason: None }).await.unwrap();

    world.attempt(1, Outcome::Failed(Failure::new(FailureClass::Permanent, "no"))).await;
    let blocked = world.result("results").await.1.result.unwrap();
    assert_eq!((blocked.status, &*blocked.error.unwrap().message), (ResultStatus::Blocked, "no"));

    let (answer, note, effect, receipt) = (Answer::Retry, None, None, None);
    let retry = Command::Answer { step: Some(step()), answer, note, effect, receipt, digest: None };
    world.execute(retry).await.unwrap();
    world.attempt(2, success(Payload::Inline(json!(1)))).await;
    let (first_id, first) = world.result("results").await;
    assert_eq!(first.result.unwrap().output, 1);

    let to = RewindTarget::Output(step(), Payload::Inline(json!(2)));
    let correct = |digest| {
        Command::Rewind(Box::new(RewindRequest { to: to.clone(), digest, ..Default::default() }))
    };
    let Err(EngineError::Refused(CommandRejection::RewindNotConfirmed(preview))) =
        world.execute(correct(None)).await
    else {
        panic!("no preview")
    };
    world.execute(correct(Some(preview.digest))).await.unwrap();
    let (second_id, second) = world.result("results").await;
    assert_eq!(second.result.unwrap().output, 2);
    assert_ne!(first_id, second_id);
    assert!(world.replies().await.len() <= 1, "only the submission has a reply");
    world.assert_outbox_is_cleared().await;
}

#[tokio::test]
async fn duplicates_receive_the_result_before_and_after_the_end() {
    let world = world();
    for queue in ["first", "first", "deleted", "second"] {
        assert!(world.submit_for(queue).await.is_ok());
    }
    world.broker.inner.close_reply("deleted");
    world.attempt(1, success(Payload::Inline(json!(1)))).await;
    let result = world.result("first").await;
    assert_eq!(world.result("second").await, result);
    for queue in ["late", "first"] {
        assert!(world.submit_for(queue).await.is_ok());
        assert_eq!(world.result(queue).await, result);
    }
    assert!(world.published("second").await.is_empty());
    world.assert_outbox_is_cleared().await;
    assert_eq!(verify(&world.intake.engine, &task()).await.unwrap().faults, []);
}

#[tokio::test]
async fn the_sweep_publishes_a_result_after_a_broker_outage() {
    let world = world();
    assert!(world.submit_for("results").await.is_ok());
    world.away(true);
    world.attempt(1, success(Payload::Inline(json!(1)))).await;
    assert!(world.published("results").await.is_empty());
    world.away(false);
    world.sweep().await;
    assert_eq!(world.result("results").await.1.result.unwrap().output, 1);
}

#[tokio::test]
async fn a_result_in_a_blob_is_a_problem_that_names_the_route() {
    let world = world();
    assert!(world.submit_for("results").await.is_ok());
    let blob = Payload::Blob { name: "large".to_owned(), bytes: 1 << 20, sha256: String::new() };
    world.attempt(1, success(blob)).await;
    let problem = world.result("results").await.1.problem.unwrap();
    assert_eq!(json!(problem)["type"], json!(Problem::new(ProblemKind::TooLarge, ""))["type"]);
    assert!(problem.detail.ends_with(&format!("/v1/tasks/{}/result", task())));
}

#[tokio::test]
async fn a_queue_that_cannot_exist_rejects_the_submission() {
    let world = world();
    for queue in ["", &"q".repeat(256), "amq.rabbitmq.reply-to"] {
        let error = world.submit_for(queue).await.unwrap_err();
        assert!(format!("{error:?}").contains(RESULT_TO_HEADER), "{error:?}");
    }
    assert!(world.intake.engine.task_result(&task()).await.is_err());
}
