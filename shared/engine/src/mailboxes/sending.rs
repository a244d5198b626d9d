//! Validates messages, and appends them to their mailboxes.

use std::sync::atomic::{AtomicBool, Ordering};

use async_recursion::async_recursion as boxed;
use serde_json::{Value, json};
use standfast_domain::error::CommandRejection;
use standfast_domain::flow::{Exclusion, SingletonKey, check_key};
use standfast_domain::ids::{Principal, TaskId};
use standfast_domain::mailbox::{Address, Channel, Message, SignalTerms};
use standfast_domain::plan::flow::KeyScope;
use standfast_domain::plan::{LiteralInput, Plan};
use standfast_domain::rules::Submission;
use standfast_domain::rules::permissions::{Groups, Permission, Role};
use standfast_domain::state::hold::SignalName;
use standfast_domain::time::Span;

use super::Request;
use super::draft::{Draft, DraftError};
use crate::commands::signals::size_fault;
use crate::commands::submission::{Announced, InputSchema, SubmissionInput, check_size};
use crate::commands::submitter::Submitter;
use crate::{Engine, EngineError, RequestError};

/// The shortest time for which an ID is remembered, so that a redelivery is recognised even if
/// tasks are deleted at once.
const RETENTION_MIN: Span = Span::from_secs(60 * 60);
/// How long a signal waits by default, if it starts its receiver or comes from a trigger.
const KEEP_DEFAULT: Span = Span::from_secs(7 * 24 * 60 * 60);

/// A keyed message, as its sender wrote it.
#[derive(Clone, Debug, Default)]
pub struct NewMessage {
    /// `None` for a conversation.
    pub name: Option<String>,
    pub key: Option<String>,
    pub id: Option<String>,
    pub payload: Value,
    /// A duration.
    pub keep: Option<Value>,
    /// A principal.
    pub to: Option<String>,
    /// A plan or a start by name.
    pub start: Option<Value>,
    pub traceparent: Option<String>,
}

/// A validated message.
#[derive(Debug)]
pub struct PreparedMessage {
    pub address: Address,
    message: Message,
    retention: Span,
    /// Outlives a conflict, after which the request finds its own message.
    was_appended: AtomicBool,
}

/// How a message arrives, which decides what a full mailbox does with it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Origin {
    /// The sender is told to try again.
    Request,
    /// The consumer moves it to the overflow queue, and so all later ones until it has returned.
    /// The random ticket identifies that copy, because a duplicate has the same ID.
    Broker(u128),
    /// It returns from the overflow queue with its ticket.
    Overflow(u128),
}

/// An accepted message.
#[derive(Clone, Debug)]
pub struct SentMessage {
    pub address: Address,
    pub number: u64,
    pub message: Message,
    pub is_duplicate: bool,
}

impl Submitter<'_> {
    /// Validates a message. `trigger` is the name and key owner of the trigger that sends it.
    #[boxed]
    pub async fn prepare_message(
        &self,
        mut new: NewMessage,
        trigger: Option<(&str, &Principal)>,
    ) -> Result<PreparedMessage, RequestError> {
        let (key, caller) = (check_sizes(&new)?, self.caller);
        let to = new.to.as_ref().map(Principal::from_owner_input).transpose();
        let to = to.map_err(|error| RequestError::invalid("/to", error.to_string()))?;
        let to = to.map(|it| it.in_tenant_of(&caller.principal));
        if to.as_ref().is_some_and(|it| !caller.can_reach(it)) {
            return Err(
                CommandRejection::Forbidden("in the tenant of the principal in `to`").into()
            );
        }
        let keep = new.keep.as_ref().map(standfast_domain::plan::read::read_duration).transpose();
        let keep = keep.map_err(|why| RequestError::invalid("/keep", why))?;
        let sender = trigger.map_or(&caller.principal, |(_, owner)| owner).account();
        let scope = KeyScope {
            owner: to.clone().unwrap_or_else(|| sender.clone()),
            is_trigger: trigger.is_some(),
        };
        let start = match new.start.clone() {
            Some(body) => Some(self.prepare_start(&mut new, body, &key, scope.clone()).await?),
            None => None,
        };
        let id = new.id.unwrap_or_else(|| hex::encode(self.engine.random()));
        // The task that it starts belongs to its receiver's tenant.
        let sent_by = caller.principal.in_tenant_of(&scope.owner);
        let mut message = Message::new(id, sent_by, self.engine.now().await?, new.payload);
        let (owner, channel) = match (new.name, &start) {
            (Some(name), _) => {
                let mut groups = caller.groups.clone();
                if let (Groups::Named(names), true) =
                    (&mut groups, sender != caller.principal.account())
                {
                    names.insert(sender.clone());
                }
                let expires_at = message.sent_at.after(keep.unwrap_or(KEEP_DEFAULT));
                message.signal = Some(SignalTerms {
                    name,
                    expires_at,
                    to,
                    is_from_admin: caller.roles.contains(&Role::Admin),
                    groups,
                });
                (
                    sender,
                    trigger.map_or(Channel::Signals, |(name, _)| Channel::Trigger(name.to_owned())),
                )
            }
            (None, Some(_)) if keep.is_some() => {
                return Err(RequestError::invalid(
                    "/keep",
                    "a conversation's messages do not expire",
                ));
            }
            (None, Some(start)) => {
                (scope.owner, Channel::Conversation(start.plan.steps[0].uses.as_str().to_owned()))
            }
            (None, None) => {
                return Err(RequestError::invalid("/name", "expected the signal's name"));
            }
        };
        let retention = start.as_ref().and_then(|it| it.plan.retention).unwrap_or(self.retention);
        message.start = start.map(|it| Box::new(it.into()));
        Ok(PreparedMessage {
            address: Address { owner, channel, key },
            message,
            retention: retention.max(RETENTION_MIN),
            was_appended: AtomicBool::new(false),
        })
    }

    async fn prepare_start(
        &self,
        new: &mut NewMessage,
        mut body: Value,
        key: &str,
        scope: KeyScope,
    ) -> Result<Submission, RequestError> {
        let caller = self.caller;
        let forbidden = |why| Err(CommandRejection::Forbidden(why).into());
        if !caller.has_permission(Permission::Submit) {
            return forbidden("a publisher or an admin to start a task");
        }
        if !caller.can_act_as(&scope.owner) {
            return forbidden("an admin, the principal in `to` or a member of that group");
        }
        check_key(key).map_err(|why| RequestError::invalid("/key", why))?;
        if body.is_string() {
            body = json!({ "function": body });
        }
        check_size(&body)?;
        let has_input = body["input"].as_object().is_some_and(|it| !it.is_empty());
        if new.name.is_none() && body.is_object() {
            body["input"] = json!({ "message": new.payload });
        }
        let (by, traceparent) = (caller.principal.clone(), new.traceparent.clone());
        let input =
            SubmissionInput { body: body.clone(), plan_dir: None, by, key: None, traceparent };
        let checked = match new.name {
            Some(_) => self.prepare(&input).await?,
            None => self.prepare_with_any_input(&input).await?,
        };
        let mut submission = checked.map_err(|it| RequestError::Plan(it).below("/start"))?;
        match (&new.name, &submission.plan.flow.conversation) {
            (Some(_), None) => take_key(&mut submission, key)?,
            (None, Some(_))
                if has_input
                    || submission.idempotency_key.is_some()
                    || ["steps", "kind"].iter().any(|it| body.get(it).is_some()) =>
            {
                let why = "expected a function and its options; the payload is its only input";
                return Err(RequestError::invalid("/start", why));
            }
            (None, Some(_)) => {
                new.payload = self.conform_message(&submission.plan).await?;
                (submission.plan.input, submission.plan.flow.key) =
                    (Value::Null, Some(key.to_owned()));
            }
            (Some(_), Some(_)) => {
                return Err(RequestError::invalid(
                    "/name",
                    "a message for a conversation has no name",
                ));
            }
            (None, None) => {
                return Err(RequestError::invalid(
                    "/name",
                    "the function is not a conversation, so it takes only signals with a name",
                ));
            }
        }
        let plan = &mut submission.plan;
        // A trigger derives its receiver's key from the function's name.
        if let Some(app) = plan.flow.app.as_ref().filter(|_| scope.is_trigger) {
            submission.idempotency_key = submission.idempotency_key.map(|it| format!("{app}/{it}"));
        }
        if new.to.is_some() && *plan.owner.get_or_insert_with(|| scope.owner.clone()) != scope.owner
        {
            plan.viewers.push(scope.owner.clone());
        }
        plan.flow.key_scope =
            Some(scope).filter(|it| it.is_trigger || it.owner != caller.principal.account());
        Ok(submission)
    }

    /// Converts a message. One of the wrong type is rejected, because its turn would block all
    /// later ones.
    async fn conform_message(&self, plan: &Plan) -> Result<Value, RequestError> {
        if plan.steps[0].encoding.is_some() {
            return Ok(plan.input["message"].clone()); // the SDK has checked it
        }
        let conform = |announced: &dyn Announced| {
            let mut input = plan.input.clone();
            let schema = InputSchema::of(&plan.steps[0], announced.definitions());
            let faults = schema.map(|it| it.conform(&mut input, &LiteralInput::All));
            match faults.into_iter().flatten().next() {
                Some(it) => Err(RequestError::invalid(
                    &it.pointer.replacen("/message", "/payload", 1),
                    it.message,
                )),
                None => Ok(input["message"].take()),
            }
        };
        self.registry.check(conform).await?
    }
}

/// Returns the key.
fn check_sizes(new: &NewMessage) -> Result<String, RequestError> {
    let Some(key) = new.key.clone().filter(|key| !key.is_empty()) else {
        return Err(RequestError::invalid(
            "/key",
            "expected the receiver's key, such as an order number",
        ));
    };
    if new.id.as_deref() == Some("") {
        return Err(RequestError::invalid("/id", "expected an ID that is not empty"));
    }
    let signal = SignalName { name: new.name.clone().unwrap_or_default(), key: Some(key.clone()) };
    match size_fault(&signal, new.id.as_deref(), &new.payload) {
        Some(fault) => Err(RequestError::Invalid(vec![fault])),
        None => Ok(key),
    }
}

/// Makes the task a singleton under the signal's key, so that all senders reach the same one.
fn take_key(submission: &mut Submission, key: &str) -> Result<(), RequestError> {
    let flow = &mut submission.plan.flow;
    let conflict =
        flow.singleton.as_ref().filter(|own| own.key != key || own.exclusion.is_debounce());
    if conflict.is_some() || flow.expires.is_some() {
        let why = format!(
            "the task becomes a singleton with the key `{key}`, so it cannot have another \
             singleton \
             key, `debounce` or `start.expires`"
        );
        return Err(RequestError::invalid("/start", why));
    }
    flow.singleton = Some(SingletonKey::new(key.to_owned(), Exclusion::Join));
    flow.key = Some(key.to_owned());
    Ok(())
}

impl Engine {
    /// Stores a message unless its ID is known, and delivers it if that is possible now.
    #[boxed]
    pub async fn send_message(
        &self,
        sent: &PreparedMessage,
        origin: Origin,
    ) -> Result<SentMessage, EngineError> {
        let draft = self.change_mailbox(&sent.address.id(), Request::Send(sent, origin)).await?;
        let mut draft = draft.expect("sending creates the mailbox");
        let Some((number, message)) = draft.subject().await? else {
            return Err(CommandRejection::MailboxFull(draft.mailbox.waiting()).into());
        };
        let is_duplicate =
            !sent.was_appended.load(Ordering::Relaxed) || message.sent_at != sent.message.sent_at;
        Ok(SentMessage { address: sent.address.clone(), number, message, is_duplicate })
    }

    /// Applies the checks of a submission now, because an accepted message must start its task.
    async fn require_room(&self, mailbox: &TaskId, message: &Message) -> Result<(), EngineError> {
        let Some(submission) = message.submission() else {
            return self.require_memory(mailbox).await;
        };
        self.prepare(&submission).await?;
        self.require_queue_capacity(mailbox, &submission).await
    }
}

impl Draft<'_> {
    /// Sets the subject, unless the message has to wait in the overflow queue.
    pub(super) async fn append(
        &mut self,
        sent: &PreparedMessage,
        origin: Origin,
    ) -> Result<(), DraftError> {
        let (id, budget) =
            (&sent.message.id, self.mailbox.conversation().map(|it| it.options.budget.clone()));
        self.subject = self.find(id).await?;
        if self.subject.is_none() {
            if let Origin::Broker(ticket) = origin
                && (self.mailbox.overflow.is_some() || self.mailbox.is_full())
            {
                self.mailbox.overflow = Some(ticket.to_string());
                return Ok(());
            }
            let number = self.mailbox.append(&sent.message, sent.retention)?;
            self.engine.require_room(&self.id, &sent.message).await?;
            self.insert(number, sent.message.clone());
            sent.was_appended.store(true, Ordering::Relaxed);
            self.subject = Some(number);
        }
        self.mailbox.overflow.take_if(|last| last.parse().map(Origin::Overflow) == Ok(origin));
        if budget.is_some_and(|before| before != self.conversation().options.budget) {
            self.write_budget().await?;
        }
        Ok(())
    }
}
