//! Takes a `submit` message: its plan becomes a task, its reply is promised with it.

use serde_json::Value;
use standfast_domain::ids::TaskId;
use standfast_domain::plan::Fault;
use standfast_domain::rules::permissions::Permission;
use standfast_domain::rules::{Command, Submission};
use standfast_domain::state::record::ResultQueue;
use standfast_engine::EngineError;
use standfast_engine::commands::submission::{PlanRejection, SubmissionInput, check_size};
use standfast_engine::commands::submitter::Submitter;
use standfast_engine::installation::tokens::Identity;
use standfast_engine::ports::Delivery;
use standfast_engine::runtime::outbox::OutgoingMessage;
use standfast_protocol::amqp::{RESULT_TO_HEADER, SubmitReply, TRACEPARENT_HEADER};
use standfast_protocol::paths::{self, fill};
use standfast_protocol::problem::ProblemKind;
use standfast_protocol::tasks::{SubmitRequest, SubmitResponse, TaskState};

use super::problems::{refusal_problem, refused, refused_with_faults};
use super::reply::{correlation_id, reply_to, task_state};
use super::{Intake, IntakeAnswer, IntakeError, body, header};

/// Bytes of a queue name in AMQP 0-9-1.
const QUEUE_NAME_BYTES_MAX: usize = 255;
/// RabbitMQ's pseudo-queue for direct replies, which it only resolves in `reply_to`.
const DIRECT_REPLY: &str = "amq.rabbitmq.reply-to";

impl Intake {
    pub(super) async fn submit(&self, delivery: &Delivery) -> Result<IntakeAnswer, IntakeError> {
        let by = self.identify(delivery).await?;
        if !by.has_permission(Permission::Submit) {
            let detail = "the `submit` permission is required: use a token with the `publisher` \
                          or `admin` role";
            return Err(refused(ProblemKind::Forbidden, detail));
        }
        let body = body(delivery)?;
        let mut submission = self.prepare(delivery, body, &by).await?;
        let Some(key) = &submission.idempotency_key else {
            let detail = "set the `message_id` property or the plan's `idempotency_key`, so that \
                          a redelivery cannot create a second task";
            return Err(refused(ProblemKind::InvalidRequest, detail));
        };
        let task = TaskId::keyed(&submission.submitted_by, key);
        let promised = accepted_reply(delivery, &task);
        let result_to = result_queue(delivery)?;
        // A singleton may end up joining another task, so nothing is promised with its creation.
        let is_promised = submission.plan.flow.singleton.is_none();
        if is_promised {
            submission.outgoing = promised.iter().map(OutgoingMessage::entry).collect();
            submission.result_to.clone_from(&result_to);
        }
        let (task, created) =
            self.engine.submit(submission).await.map_err(|error| match error {
                EngineError::Refused(refusal) => refusal_problem(&refusal),
                EngineError::Store(_) => IntakeError::RetryLater(error),
            })?;
        // A duplicate may come from a restarted publisher with a new queue. If retention removes
        // the task first, the retry creates it again.
        if let Some(queue) = result_to.filter(|_| !created || !is_promised) {
            let (request, by) = (Command::RequestResult(queue), by.principal.clone());
            self.engine
                .execute(&task, request, by, Vec::new())
                .await
                .map_err(IntakeError::RetryLater)?;
        }
        if !is_promised {
            let state = self.state(&task).await.map_err(IntakeError::RetryLater)?;
            return Ok(IntakeAnswer::Direct(Box::new(SubmitReply::Submitted(accepted(
                &task, created, state,
            )))));
        }
        self.answer(&task, created, promised).await.map_err(IntakeError::RetryLater)
    }

    /// Says what is still to be told of an accepted task. A message that comes again finds the
    /// reply that was promised to it; another one under the same key, perhaps from a publisher
    /// with a new reply queue, is told where the task stands now.
    async fn answer(
        &self,
        task: &TaskId,
        created: bool,
        promised: Option<OutgoingMessage>,
    ) -> Result<IntakeAnswer, EngineError> {
        let Some(reply) = promised else { return Ok(IntakeAnswer::InOutbox { created }) };
        if created || self.engine.send_if_pending(task, &reply).await? {
            return Ok(IntakeAnswer::InOutbox { created });
        }
        let accepted = accepted(task, false, self.state(task).await?);
        Ok(IntakeAnswer::Direct(Box::new(SubmitReply::Submitted(accepted))))
    }

    /// Reads where a task stands: it may have been accepted long ago.
    pub(super) async fn state(&self, task: &TaskId) -> Result<TaskState, EngineError> {
        let header = self.engine.read_header(task).await?;
        Ok(header.map_or(TaskState::Queued, |header| task_state(header.state)))
    }

    async fn prepare(
        &self,
        delivery: &Delivery,
        body: Value,
        who: &Identity,
    ) -> Result<Submission, IntakeError> {
        let plan = plan(body)?;
        check_size(&plan)?;
        let own = plan.get("idempotency_key").is_some();
        let traceparent = header(delivery, TRACEPARENT_HEADER).map(str::to_owned);
        let submitted = SubmissionInput {
            body: plan,
            plan_dir: None,
            by: who.principal.clone(),
            key: delivery.message_id.clone().filter(|_| !own),
            traceparent,
        };
        let submitter = Submitter {
            engine: &self.engine,
            registry: &self.registry,
            handlers: &*self.handlers,
            retention: self.retention,
            allows_plan_dir: false,
            caller: who,
        };
        let checked = submitter.prepare(&submitted).await;
        checked.map_err(IntakeError::RetryLater)?.map_err(|PlanRejection { faults, forbidden }| {
            match forbidden {
                true => {
                    let detail = "the plan exceeds the publisher's ceiling";
                    refused_with_faults(ProblemKind::Forbidden, detail, faults)
                }
                false => {
                    let detail = format!("the plan has {} error(s)", faults.len());
                    refused_with_faults(ProblemKind::InvalidPlan, detail, faults)
                }
            }
        })
    }
}

/// Returns the queue in which the publisher wants the task's result.
fn result_queue(delivery: &Delivery) -> Result<Option<ResultQueue>, IntakeError> {
    let Some(queue) = header(delivery, RESULT_TO_HEADER) else { return Ok(None) };
    if queue.is_empty() || queue.len() > QUEUE_NAME_BYTES_MAX || queue == DIRECT_REPLY {
        let detail = format!(
            "header `{RESULT_TO_HEADER}`: expected the name of a declared queue, 1 to \
             {QUEUE_NAME_BYTES_MAX} bytes long; `{DIRECT_REPLY}` only works in `reply_to`"
        );
        return Err(refused(ProblemKind::InvalidRequest, detail));
    }
    Ok(Some(ResultQueue { queue: queue.to_owned(), correlation_id: correlation_id(delivery) }))
}

/// Makes the reply that is promised with the creation of a task: it is `queued` then.
fn accepted_reply(delivery: &Delivery, task: &TaskId) -> Option<OutgoingMessage> {
    let accepted = accepted(task, true, TaskState::Queued);
    reply_to(delivery, &SubmitReply::Submitted(accepted))
}

pub(super) fn accepted(task: &TaskId, created: bool, state: TaskState) -> SubmitResponse {
    let url = fill(paths::TASK, &[task.as_str()]);
    SubmitResponse { url, id: task.to_string(), created, state }
}

/// Takes the plan out of its envelope, if it has one.
fn plan(body: Value) -> Result<Value, IntakeError> {
    if body.get("plan").is_none() {
        return Ok(body);
    }
    let request: SubmitRequest = serde_json::from_value(body)
        .map_err(|error| refused(ProblemKind::InvalidRequest, error.to_string()))?;
    if request.plan_dir.is_none() {
        return Ok(request.plan);
    }
    let message =
        "a plan directory cannot be set over AMQP, because workers may be on other machines"
            .to_owned();
    let fault = Fault { pointer: "/plan_dir".to_owned(), message };
    Err(refused_with_faults(
        ProblemKind::InvalidRequest,
        "the message sets a plan directory",
        vec![fault],
    ))
}
