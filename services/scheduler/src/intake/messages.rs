//! Handles the events of triggers, and the signals that go to a mailbox.

use standfast_domain::error::CommandRejection::{MailboxFull, QueueFull, StoreFull};
use standfast_engine::commands::automation::{EventOutcome, PreparedEvent};
use standfast_engine::mailboxes::{NewMessage, Origin, SentMessage};
use standfast_engine::ports::Delivery;
use standfast_engine::{EngineError, RequestError};
use standfast_protocol::amqp::{TRACEPARENT_HEADER, TRIGGER};
use standfast_protocol::messages::{MessageRequest, MessageResponse};
use standfast_protocol::problem::ProblemKind;

use super::deferral::TICKET_HEADER;
use super::problems::refused;
use super::{Intake, IntakeAnswer, IntakeError, body, header};

pub(super) fn is_for_mailbox(signal: &Delivery) -> bool {
    body(signal).is_ok_and(|it| !it["keep"].is_null() || !it["start"].is_null())
}

impl Intake {
    pub(super) async fn prepare_event(
        &self,
        delivery: &Delivery,
    ) -> Result<PreparedEvent, IntakeError> {
        if delivery.routing_key == TRIGGER {
            return self.evaluate_trigger(delivery).await;
        }
        let by = self.identify(delivery).await?;
        let MessageRequest { name, key, id, payload, keep, to, start, .. } =
            serde_json::from_value(body(delivery)?)
                .map_err(|error| refused(ProblemKind::InvalidRequest, error.to_string()))?;
        let id = id.or(delivery.message_id.clone());
        if id.is_none() {
            let detail = "set the `message_id` property, so that a redelivery is recognised";
            return Err(refused(ProblemKind::InvalidRequest, detail));
        }
        let traceparent = header(delivery, TRACEPARENT_HEADER).map(str::to_owned);
        let new = NewMessage {
            name,
            key,
            id,
            payload: payload.unwrap_or_default(),
            keep,
            to,
            start,
            traceparent,
        };
        Ok(PreparedEvent::Send(Box::new(
            self.automation().submitter(&by).prepare_message(new, None).await?,
        )))
    }

    pub(super) async fn fire(
        &self,
        delivery: &Delivery,
        prepared: Option<PreparedEvent>,
    ) -> Result<IntakeAnswer, IntakeError> {
        let event = match prepared {
            Some(event) => event,
            None => self.prepare_event(delivery).await?,
        };
        let returned = header(delivery, TICKET_HEADER).and_then(|it| it.parse().ok());
        let origin = returned.map_or_else(
            || Origin::Broker(u128::from_be_bytes(self.engine.random())),
            Origin::Overflow,
        );
        Ok(match self.automation().fire(event, origin).await {
            Ok(EventOutcome::Ignored) => IntakeAnswer::Triggered("filtered"),
            Ok(EventOutcome::Started(_, is_new)) => {
                IntakeAnswer::Triggered(if is_new { "created" } else { "known" })
            }
            Ok(EventOutcome::Sent(sent)) => IntakeAnswer::Stored(Box::new(response(*sent))),
            Err(EngineError::Refused(MailboxFull(_))) if let Origin::Broker(ticket) = origin => {
                IntakeAnswer::Overflowed(ticket)
            }
            // It waits in its place, so that no later message overtakes it.
            Err(error @ EngineError::Refused(MailboxFull(_) | QueueFull(..) | StoreFull(_))) => {
                return Err(IntakeError::RetryLater(error));
            }
            Err(error) => return Err(RequestError::from(error).into()),
        })
    }
}

fn response(SentMessage { number, message, is_duplicate, .. }: SentMessage) -> MessageResponse {
    let mut view = MessageResponse::default();
    view.tasks.extend(message.task.map(|it| it.to_string()));
    (view.number, view.status) = (Some(number), Some(message.status.as_str().to_owned()));
    (view.started, view.note, view.duplicate) = (message.has_started, message.note, is_duplicate);
    view
}
