//! Takes a `signal` message: to the task that it names, or to all that wait for it.

use standfast_domain::ids::TaskId;
use standfast_domain::state::hold::SignalName;
use standfast_engine::EngineError;
use standfast_engine::commands::signals::{NewSignal, SignalResult};
use standfast_engine::ports::Delivery;
use standfast_protocol::amqp::SignalMessage;
use standfast_protocol::problem::ProblemKind;
use standfast_protocol::signals::SignalResponse;

use super::problems::{refusal_problem, refused, refused_with_faults};
use super::{Intake, IntakeAnswer, IntakeError, body};

impl Intake {
    pub(super) async fn signal(&self, delivery: &Delivery) -> Result<IntakeAnswer, IntakeError> {
        let by = self.identify(delivery).await?;
        let message = read(delivery)?;
        let new = NewSignal {
            signal: SignalName { name: message.name, key: message.key },
            id: delivery.message_id.clone(),
            payload: message.payload.unwrap_or_default(),
        };
        if let Some(fault) = new.fault() {
            let detail = "the signal is too large";
            return Err(refused_with_faults(ProblemKind::InvalidRequest, detail, vec![fault]));
        }
        let tasks = match message.task {
            Some(task) => {
                let detail = "`task` is not a valid task ID";
                let task = TaskId::parse(&task)
                    .map_err(|_| refused(ProblemKind::InvalidRequest, detail))?;
                match self.engine.send_signal(&by, &task, &new, true).await {
                    Ok(SignalResult::Taken | SignalResult::Kept | SignalResult::Known) => {
                        vec![task]
                    }
                    Err(EngineError::Refused(refusal)) => return Err(refusal_problem(&refusal)),
                    Err(error) => return Err(IntakeError::RetryLater(error)),
                }
            }
            None => {
                let taken = self.engine.broadcast_signal(&by, &new).await;
                taken.map_err(IntakeError::RetryLater)?
            }
        };
        if tasks.is_empty() {
            let detail =
                "no task is waiting for this signal; set `keep`, such as `1h`, to let it wait";
            return Err(refused(ProblemKind::NotApplicable, detail));
        }
        let tasks = tasks.iter().map(ToString::to_string).collect();
        Ok(IntakeAnswer::Signaled(SignalResponse { tasks }))
    }
}

fn read(delivery: &Delivery) -> Result<SignalMessage, IntakeError> {
    let unfit = |why: &str| {
        let detail = format!("expected a body of the form `{{name, key, payload, task}}`: {why}");
        refused(ProblemKind::InvalidRequest, detail)
    };
    let body = body(delivery)?;
    if !body.is_object() {
        return Err(unfit("expected an object"));
    }
    serde_json::from_value(body).map_err(|error| unfit(&error.to_string()))
}
