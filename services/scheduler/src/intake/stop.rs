//! Takes a `stop` message. It is answered once the stop is stored; one that comes again is
//! answered like the first, since twice is once.

use standfast_domain::ids::TaskId;
use standfast_domain::rules::Command;
use standfast_domain::rules::permissions::{Identity, Permission, TaskPrincipals};
use standfast_domain::state::record::{Gate, Header, Key, StopMode as Mode};
use standfast_engine::EngineError;
use standfast_engine::ports::Delivery;
use standfast_engine::queries::records::find_meta;
use standfast_protocol::amqp::{StopMessage, SubmitReply};
use standfast_protocol::limits::NOTE_BYTES_MAX;
use standfast_protocol::problem::{Fault, Problem, ProblemKind};
use standfast_protocol::tasks::{StopMode, StopResponse, StopView};

use super::problems::{refusal_problem, refused};
use super::reply::task_state;
use super::{Intake, IntakeAnswer, IntakeError, body};

impl Intake {
    pub(super) async fn stop(&self, delivery: &Delivery) -> Result<IntakeAnswer, IntakeError> {
        let by = self.identify(delivery).await?;
        let message = read(delivery)?;
        let task = TaskId::parse(&message.task).map_err(|_| unknown(&message.task))?;
        let task = self.engine.latest_task(&task).await.map_err(IntakeError::RetryLater)?;
        self.require_stop_permission(&by, &task).await?;
        let command = Command::Stop { reason: message.reason, mode: mode(message.mode) };
        let wants = vec![Key::Header, Key::Gate];
        let done = self.engine.execute(&task, command, by.principal, wants).await;
        let done = done.map_err(|error| match error {
            EngineError::Refused(refusal) => refusal_problem(&refusal),
            EngineError::Store(_) => IntakeError::RetryLater(error),
        })?;
        let (header, gate) = (done.records.header(), done.records.gate());
        let (Ok(header), Ok(gate)) = (header, gate) else {
            return Err(unknown(task.as_str())); // it was removed meanwhile
        };
        let reply = SubmitReply::Stopped(stopped(&task, header, gate));
        Ok(IntakeAnswer::Direct(Box::new(reply)))
    }

    /// Demands the right to stop a task; to those who may not see it, it does not exist.
    async fn require_stop_permission(
        &self,
        by: &Identity,
        task: &TaskId,
    ) -> Result<(), IntakeError> {
        let meta = find_meta(&self.engine, task).await.map_err(IntakeError::RetryLater)?;
        let Some(meta) = meta else { return Err(unknown(task.as_str())) };
        let people = TaskPrincipals::of(&meta.owner, &meta);
        if by.has_task_permission(Permission::Stop, &people) {
            return Ok(());
        }
        if by.has_task_permission(Permission::View, &people) {
            let detail = "the `stop` permission is required: only the task's owner, operators and \
                          admins have it";
            return Err(refused(ProblemKind::Forbidden, detail));
        }
        Err(unknown(task.as_str()))
    }
}

fn read(delivery: &Delivery) -> Result<StopMessage, IntakeError> {
    let unfit = |why: &str| {
        let detail = format!("expected a body of the form `{{task, mode, reason}}`: {why}");
        refused(ProblemKind::InvalidRequest, detail)
    };
    let body = body(delivery)?;
    if !body.is_object() {
        return Err(unfit("expected an object")); // a list would be read as its fields
    }
    let message: StopMessage =
        serde_json::from_value(body).map_err(|error| unfit(&error.to_string()))?;
    let found = message.reason.as_deref().map_or(0, str::len);
    if found > NOTE_BYTES_MAX {
        let message = format!("expected at most {NOTE_BYTES_MAX} bytes, found {found}");
        let fault = Fault { pointer: "/reason".to_owned(), message };
        let problem = Problem::new(ProblemKind::InvalidRequest, "the reason is too long");
        return Err(IntakeError::Problem(Box::new(problem.with_errors(vec![fault]))));
    }
    Ok(message)
}

fn unknown(task: &str) -> IntakeError {
    let shown = standfast_domain::text::excerpt(task);
    refused(ProblemKind::NotFound, format!("failed to find task {shown}"))
}

fn mode(mode: StopMode) -> Mode {
    match mode {
        StopMode::Drain => Mode::Drain,
        StopMode::Halt => Mode::Halt,
        StopMode::Undo => Mode::Undo,
    }
}

fn stopped(task: &TaskId, header: &Header, gate: Gate) -> StopResponse {
    let stop = gate.stop.map(|stop| StopView {
        mode: stop.mode.to_string(),
        reason: stop.reason,
        by: stop.by.to_string(),
        at: stop.at.rfc3339(),
    });
    StopResponse {
        id: task.to_string(),
        state: task_state(header.state),
        stop: stop.expect("a stop that was taken stands in the gate"),
    }
}
