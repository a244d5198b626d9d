//! The changes that a scoped token can make.

use async_recursion::async_recursion as boxed;
use serde_json::Value;
use standfast_domain::rules::permissions::Permission;
use standfast_domain::rules::permissions::scoped::TokenScope;
use standfast_domain::state::hold::SignalName;
use standfast_domain::state::record::StopMode;

use super::ScopedCaller;
use crate::commands::answers::{HoldAnswer, answer_hold};
use crate::commands::signals::NewSignal;
use crate::commands::submitter::Submitter;
use crate::commands::task_control::stop_task;
use crate::mailboxes::{NewMessage, Origin};
use crate::queries::access::require_on_task;
use crate::{Engine, RequestError};

impl ScopedCaller {
    /// Sends a message or signal. Returns the number of a message.
    #[boxed]
    pub async fn send(
        &self,
        submitter: &Submitter<'_>,
        signal: Option<String>,
        id: Option<String>,
        payload: Value,
    ) -> Result<Option<u64>, RequestError> {
        let engine = submitter.engine;
        match (self.grant.scope.clone(), signal) {
            (TokenScope::Conversation { name, key, owner, mut options }, None) => {
                options.insert("function".to_owned(), name.into());
                let (key, start) = (Some(key), Some(options.into()));
                let new = NewMessage { key, id, payload, to: owner, start, ..Default::default() };
                let prepared = submitter.prepare_message(new, None).await?;
                Ok(Some(engine.send_message(&prepared, Origin::Request).await?.number))
            }
            (TokenScope::Task { signals, .. }, Some(name)) if signals.contains(&name) => {
                let new = NewSignal { signal: SignalName { name, key: None }, id, payload };
                if let Some(fault) = new.fault() {
                    return Err(RequestError::Invalid(vec![fault]));
                }
                let task = self.task(engine).await?.task;
                engine.send_signal(&self.identity, &task, &new, true).await?;
                Ok(None)
            }
            _ => Err(RequestError::invalid(
                "/signal",
                "expected one of the token's `signals` for a task, and none for a conversation",
            )),
        }
    }

    /// Cancels the task, or stops one turn. Returns false if that had already ended.
    #[boxed]
    pub async fn stop(&self, engine: &Engine, turn: Option<u64>) -> Result<bool, RequestError> {
        if let TokenScope::Conversation { .. } = self.grant.scope {
            let missing = || RequestError::invalid("/turn", "expected the number of the turn");
            let turn = turn.ok_or_else(missing)?;
            return Ok(engine.stop_turn(&self.id()?, turn, &self.identity.principal).await?);
        }
        let task = self.task(engine).await?;
        require_on_task(&self.identity, Permission::Stop, &task)?;
        if task.header.state.is_final() {
            return Ok(false);
        }
        stop_task(engine, &self.identity, &task.task, StopMode::Halt, None, None).await?;
        Ok(true)
    }

    /// Answers the open request with an ID.
    #[boxed]
    pub async fn answer(
        &self,
        with: &Submitter<'_>,
        id: &str,
        answer: HoldAnswer,
    ) -> Result<(), RequestError> {
        let requests = match self.target(with.engine).await?.task {
            Some(task) => self.snapshot(with.engine, &task).await?.requests,
            None => Vec::new(),
        };
        let Some(request) = requests.into_iter().find(|it| it.id() == id) else {
            let why = "this request is not waiting for your answer; it may have been answered, \
                changed or cancelled";
            return Err(RequestError::NotApplicable(why.to_owned()));
        };
        let allowed = self.grant.answers(request.hold.reason);
        if !allowed.contains(&answer.answer) {
            let names = Vec::from_iter(allowed.iter().map(|it| it.as_str())).join(", ");
            return Err(RequestError::invalid("/answer", format!("expected one of {names}")));
        }
        let answer = HoldAnswer { digest: Some(request.state.digest), ..answer };
        let (task, step) = (request.records, Some(request.definition.plan.id));
        answer_hold(with, Some(with.registry), task, step, answer).await?;
        Ok(())
    }
}
