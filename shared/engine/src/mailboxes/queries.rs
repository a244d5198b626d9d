//! Reads and lists conversations and messages.

use async_recursion::async_recursion as boxed;
use serde_json::Value;
use standfast_domain::commit::Scope;
use standfast_domain::ids::{Partition, Principal, TaskId};
use standfast_domain::mailbox::{Address, Channel, Listing, Mailbox, Message, MessageStatus};
use standfast_domain::rules::permissions::{Identity, Role};
use standfast_domain::state::lease::LeaseState;
use standfast_domain::state::record::{Header, Key};

use super::Request;
pub use super::draft::MESSAGES_PER_CALL as PAGE_MAX;
use super::payloads::PAGE_FULL_BYTES;
use crate::ports::IndexRange;
use crate::{Engine, EngineError, RequestError};

/// A conversation that the caller may use.
#[derive(Clone, Debug)]
pub struct ConversationRef {
    pub address: Address,
    pub id: TaskId,
}

/// A conversation, and the header of its latest turn.
#[derive(Clone, Debug)]
pub struct ConversationDetails {
    pub mailbox: Mailbox,
    pub turn: Option<Header>,
    pub budget: Option<LeaseState>,
}

/// Some entries of a listing, newest first, and the cursor of the rest.
pub type Page<T> = (Vec<T>, Option<String>);

impl ConversationRef {
    /// Only its owner, the members of a group that owns it, and admins can use a conversation.
    pub fn new(
        caller: &Identity,
        name: &str,
        key: &str,
        owner: Option<&str>,
    ) -> Result<Self, RequestError> {
        let owner = owner.map(Principal::from_owner_input).transpose();
        let owner = owner.map_err(|error| RequestError::invalid("?owner", error.to_string()))?;
        let owner =
            owner.unwrap_or_else(|| caller.principal.account()).in_tenant_of(&caller.principal);
        let address =
            Address { owner, channel: Channel::Conversation(name.to_owned()), key: key.to_owned() };
        let found = Self { id: address.id(), address };
        if caller.can_act_as(&found.address.owner) { Ok(found) } else { Err(found.not_found()) }
    }

    pub fn not_found(&self) -> RequestError {
        let Address { owner, key, .. } = &self.address;
        RequestError::not_found(format!(
            "failed to find a conversation of {owner} with the key `{key}`"
        ))
    }

    /// Reads the conversation as it is after every turn that has ended.
    #[boxed]
    pub async fn read(&self, engine: &Engine) -> Result<Option<ConversationDetails>, EngineError> {
        let found = details(engine, &self.id).await?;
        if !found.as_ref().is_some_and(ConversationDetails::is_behind) {
            return Ok(found);
        }
        engine.change_mailbox(&self.id, Request::Advance).await?;
        details(engine, &self.id).await
    }
}

/// Reads a conversation as it is stored.
pub async fn details(
    engine: &Engine,
    id: &TaskId,
) -> Result<Option<ConversationDetails>, EngineError> {
    let Some(mailbox) = engine.read_mailbox(id).await? else { return Ok(None) };
    let (mut turn, mut budget) = (None, None);
    if let Some(latest) = mailbox.conversation().and_then(|it| it.turn.as_ref()) {
        turn = engine.read_header(&latest.task).await?;
    }
    if mailbox.conversation().is_some_and(|it| !it.options.budget.is_empty()) {
        budget = engine.load_shared(Scope::Task(id.clone()), &Key::Lease.field()).await?.0;
    }
    Ok(Some(ConversationDetails { mailbox, turn, budget }))
}

impl ConversationDetails {
    fn is_behind(&self) -> bool {
        self.mailbox.conversation().is_some_and(|it| it.open_turn().is_some())
            && self.turn.as_ref().is_none_or(|it| it.state.is_final())
    }

    /// Returns the last message that a turn has consumed, including the running one.
    fn cursor(&self) -> u64 {
        let live = self.turn.as_ref().and_then(Header::turn).map_or(0, |turn| turn.cursor());
        self.mailbox.conversation().map_or(0, |it| it.cursor).max(live)
    }

    pub fn waiting(&self) -> u64 {
        (self.mailbox.next - 1).saturating_sub(self.cursor()).min(self.mailbox.waiting() as u64)
    }

    /// Returns the state after the last finished turn, unless it is the initial one.
    #[boxed]
    pub async fn state(&self, engine: &Engine) -> Result<Option<Value>, EngineError> {
        let Some(version) = self.mailbox.conversation().and_then(|it| it.state.current) else {
            return Ok(None);
        };
        let id = self.mailbox.address.id();
        engine.query(&id, |view| view.conversation_state(&id, version)).await.map(Some)
    }

    /// Returns up to `count` messages from a number, or else the latest ones. A page of large
    /// messages has fewer.
    #[boxed]
    pub async fn messages(
        &self,
        engine: &Engine,
        from: Option<u64>,
        count: u64,
    ) -> Result<Vec<(u64, Message)>, EngineError> {
        let first = from.unwrap_or(self.mailbox.next.saturating_sub(count));
        let mut messages = self.statuses(engine, first, count).await?;
        if from.is_none() {
            messages.reverse();
        }
        let mut page = engine.page_with_values(&self.mailbox.address.id(), messages).await?;
        page.sort_by_key(|(number, _)| *number);
        Ok(page)
    }

    /// Returns messages with their current status and task, but without large values.
    pub(super) async fn statuses(
        &self,
        engine: &Engine,
        from: u64,
        count: u64,
    ) -> Result<Vec<(u64, Message)>, EngineError> {
        let numbers = from..from.saturating_add(count).min(self.mailbox.next);
        let mut messages = engine.read_messages(&self.mailbox.address.id(), numbers).await?;
        let Some(conversation) = self.mailbox.conversation() else { return Ok(messages) };
        let latest = conversation.turn.as_ref();
        // The latest turn's task may not exist yet.
        let started = conversation.cursor - u64::from(latest.is_some() && self.turn.is_none());
        for (number, message) in messages.iter_mut().filter(|(number, _)| *number > started) {
            let is_taken = self.turn.is_some() && *number <= self.cursor();
            message.status = if is_taken { MessageStatus::Steered } else { MessageStatus::Waiting };
            message.task = latest.filter(|_| is_taken).map(|it| it.task.clone());
            (message.has_started, message.settled_at) = (false, None);
        }
        Ok(messages)
    }
}

/// Lists the conversations that a caller may use, by their last activity.
#[boxed]
pub async fn conversations(
    engine: &Engine,
    caller: &Identity,
    cursor: Option<String>,
) -> Result<Page<ConversationDetails>, EngineError> {
    let (entries, next) = list(engine, caller, Listing::Conversations, cursor).await?;
    let reads = Vec::from_iter(entries.iter().map(|it| details(engine, &it.mailbox)));
    Ok((futures::future::try_join_all(reads).await?.into_iter().flatten().collect(), next))
}

/// Lists the waiting or expired signals that a caller has sent. An admin sees all.
#[boxed]
pub async fn signals(
    engine: &Engine,
    caller: &Identity,
    listing: Listing,
    cursor: Option<String>,
) -> Result<Page<(Address, u64, Message)>, EngineError> {
    let ((entries, next), mut found) = (list(engine, caller, listing, cursor).await?, Vec::new());
    let mut bytes = 0;
    for Entry { mailbox: id, number, member } in entries {
        let both = engine.read_mailbox(&id).await?.zip(engine.read_message(&id, number).await?);
        let Some((mailbox, message)) = both else { continue };
        bytes += message.large_bytes;
        let message = engine.with_values(&id, number, message).await?;
        found.extend(message.map(|it| (mailbox.address, number, it)));
        if bytes >= PAGE_FULL_BYTES {
            return Ok((found, Some(member)));
        }
    }
    Ok((found, next))
}

struct Entry {
    mailbox: TaskId,
    number: u64,
    /// The cursor of the entries after it.
    member: String,
}

async fn list(
    engine: &Engine,
    caller: &Identity,
    listing: Listing,
    before: Option<String>,
) -> Result<Page<Entry>, EngineError> {
    let owners = caller.names().filter(|_| !caller.roles.contains(&Role::Admin));
    let indexes = match (owners, caller.tenant()) {
        (Some(owners), _) => owners.iter().map(|it| listing.index(Some(it))).collect(),
        (None, Some(tenant)) => vec![listing.tenant_index(&tenant)],
        (None, None) => vec![listing.index(None)],
    };
    let (mut members, limit) = (Vec::new(), PAGE_MAX as usize);
    for index in indexes {
        let range = |partition| IndexRange {
            before: before.clone(),
            limit: limit + 1,
            reverse: true,
            ..IndexRange::first_page(partition, &index)
        };
        let ranges = Vec::from_iter(Partition::all().map(range));
        members.extend(engine.store().read_ranges(&ranges).await?.concat());
    }
    members.sort_by(|a, b| b.cmp(a));
    let next = (members.len() > limit).then(|| members[limit - 1].clone());
    let entry = |member: String| {
        let (mailbox, number) = Listing::parse_member(&member)?;
        Some(Entry { mailbox, number, member })
    };
    Ok((members.into_iter().take(limit).filter_map(entry).collect(), next))
}
