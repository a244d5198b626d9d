//! Sends to, reads and controls conversations. Keys are in the query, because they contain slashes.

pub(crate) mod stream;

use axum::body::Body;
use axum::extract::{FromRequestParts, State};
use axum::http::request::Parts;
use axum::http::{HeaderMap, Uri};
use axum::{Extension, Json};
use standfast_domain::mailbox::MessageStatus;
use standfast_engine::commands::purge::Purge;
use standfast_engine::mailboxes::NewMessage;
use standfast_engine::mailboxes::queries::{
    ConversationDetails, ConversationRef, PAGE_MAX, conversations,
};
use standfast_protocol::conversations::{
    CloseConversationRequest, ConversationMessage, ConversationPage, ConversationQuery,
    ConversationState, ConversationView, ConversationsQuery, MessagesQuery, StopTurnRequest,
    StopTurnResponse,
};
use standfast_protocol::limits::REQUEST_BYTES_MAX;
use standfast_protocol::messages::{MessagePage, MessageResponse};
use standfast_protocol::paths;
use standfast_protocol::schedules::DeleteResponse;

use crate::Api;
use crate::middleware::auth::{Authorized, Purger, required};
use crate::middleware::cursor::CursorScope;
use crate::middleware::extract::{self, PathParams, bad_parameter};
use crate::middleware::masking::AboutConversation;
use crate::middleware::problems::ApiError;
use crate::routes::tasks::commands::signals;
use crate::routes::tasks::queries::change_listener::ChangeListener;
use crate::views::message;

type Response<T> = Result<Json<T>, ApiError>;

/// The conversation that a request names, if its caller may use it.
pub(crate) struct Addressed(ConversationRef, Authorized<required::List>);

impl FromRequestParts<Api> for Addressed {
    type Rejection = ApiError;

    async fn from_request_parts(head: &mut Parts, api: &Api) -> Result<Self, ApiError> {
        let caller = Authorized::from_request_parts(head, api).await?;
        let path = PathParams::from_request_parts(head, api).await?;
        let ConversationQuery { key, owner, .. } = extract::query(&head.uri)?;
        Ok(Self(
            ConversationRef::new(&caller.identity, path.name(), &key, owner.as_deref())?,
            caller,
        ))
    }
}

async fn find(api: &Api, of: &ConversationRef) -> Result<ConversationDetails, ApiError> {
    Ok(of.read(api.engine()).await?.ok_or_else(|| of.not_found())?)
}

/// Lists the caller's conversations. An admin sees all.
#[utoipa::path(get, path = paths::CONVERSATIONS, tag = "conversations", params(ConversationsQuery),
    responses((status = 200, body = ConversationPage, description = "The conversations")))]
pub(crate) async fn list(
    State(api): State<Api>,
    caller: Authorized<required::List>,
    uri: Uri,
) -> Response<ConversationPage> {
    let (scope, mut page) =
        (CursorScope::new(&"conversations".into()), ConversationPage::default());
    let from = extract::query::<ConversationsQuery>(&uri)?.cursor.map(|it| scope.position(&it));
    let (found, next) = conversations(api.engine(), &caller.identity, from.transpose()?).await?;
    page.conversations.extend(found.iter().map(message::conversation));
    page.next_cursor = next.map(|it| scope.cursor(&it));
    Ok(Json(page))
}

/// Reads a conversation.
#[utoipa::path(get, path = paths::CONVERSATION, tag = "conversations",
    params(("name" = String, Path, description = "The function's name"), ConversationQuery),
    responses((status = 200, body = ConversationView, description = "The conversation")))]
pub(crate) async fn get(
    State(api): State<Api>,
    Addressed(of, _): Addressed,
) -> Response<ConversationView> {
    Ok(Json(message::conversation(&find(&api, &of).await?)))
}

/// Reads the state after the last finished turn. No worker is needed.
#[utoipa::path(get, path = paths::CONVERSATION_STATE, tag = "conversations",
    params(("name" = String, Path, description = "The function's name"), ConversationQuery),
    responses((status = 200, body = ConversationState, description = "The state")))]
pub(crate) async fn state(
    State(api): State<Api>,
    Addressed(of, _): Addressed,
) -> Result<(Extension<AboutConversation>, Json<ConversationState>), ApiError> {
    let state = match of.read(api.engine()).await? {
        Some(found) => found.state(api.engine()).await?,
        None => None,
    };
    let mut view = ConversationState::default();
    (view.initial, view.state) = (state.is_none(), state.unwrap_or_default());
    Ok((Extension(AboutConversation(of.id)), Json(view)))
}

/// Sends a message. The first one opens the conversation.
#[utoipa::path(post, path = paths::CONVERSATION_MESSAGES, tag = "conversations",
    request_body = ConversationMessage,
    params(("name" = String, Path, description = "The function's name"), ConversationQuery),
    responses((status = 200, body = MessageResponse, description = "The message is stored")))]
pub(crate) async fn send(
    State(api): State<Api>,
    caller: Authorized<required::Submit>,
    path: PathParams,
    uri: Uri,
    headers: HeaderMap,
    body: Body,
) -> Response<MessageResponse> {
    let ConversationQuery { key, owner, .. } = extract::query(&uri)?;
    ConversationRef::new(&caller.identity, path.name(), &key, owner.as_deref())?;
    let ConversationMessage { message, id, options, .. } =
        extract::json(&headers, body, extract::VALUE_BODY_BYTES_MAX).await?;
    let mut start = options.unwrap_or_default();
    start.insert("function".to_owned(), path.name().into());
    let new = NewMessage {
        key: Some(key),
        id,
        payload: message,
        to: owner,
        start: Some(start.into()),
        ..NewMessage::default()
    };
    signals::store(&api, &caller, &headers, new).await
}

/// Lists messages, or waits for one to reach a turn.
#[utoipa::path(get, path = paths::CONVERSATION_MESSAGES, tag = "conversations",
    params(("name" = String, Path, description = "The function's name"), MessagesQuery),
    responses((status = 200, body = MessagePage, description = "The messages")))]
pub(crate) async fn messages(
    State(api): State<Api>,
    mut caller: Authorized<required::List>,
    path: PathParams,
    uri: Uri,
) -> Response<MessagePage> {
    let query: MessagesQuery = extract::query(&uri)?;
    let of =
        ConversationRef::new(&caller.identity, path.name(), &query.key, query.owner.as_deref())?;
    let (count, longest) = (query.count.unwrap_or(PAGE_MAX), extract::wait(query.wait_ms)?);
    if !(1..=PAGE_MAX).contains(&count) {
        return Err(bad_parameter("?count", format!("expected 1 to {PAGE_MAX}")));
    }
    let mut wait = (!longest.is_zero())
        .then(|| ChangeListener::of_mailbox(&api, &of.id, Some(longest)))
        .transpose()?;
    loop {
        let found = find(&api, &of).await?;
        let messages = found.messages(api.engine(), query.from, count).await?;
        if messages.first().is_some_and(|(_, it)| it.status == MessageStatus::Waiting)
            && let Some(wait) = &mut wait
            && wait.next_change(&api, &of.id).await
        {
            caller.recheck(&api).await?;
            continue;
        }
        let mut page = MessagePage::default();
        page.messages.extend(
            messages.into_iter().map(|(number, it)| message::view(&of.address, number, it)),
        );
        return Ok(Json(page));
    }
}

/// Stops one turn. Later messages still run. Idempotent.
#[utoipa::path(post, path = paths::CONVERSATION_STOP, tag = "conversations",
    request_body = StopTurnRequest,
    params(("name" = String, Path, description = "The function's name"), ConversationQuery),
    responses((status = 200, body = StopTurnResponse, description = "The stop is stored")))]
pub(crate) async fn stop(
    State(api): State<Api>,
    Addressed(of, caller): Addressed,
    headers: HeaderMap,
    body: Body,
) -> Response<StopTurnResponse> {
    let request: StopTurnRequest = extract::json(&headers, body, REQUEST_BYTES_MAX).await?;
    let last = find(&api, &of).await?.mailbox.next - 1;
    if !(1..=last).contains(&request.turn) {
        return Err(bad_parameter(
            "/turn",
            format!("expected the number of a message, 1 to {last}"),
        ));
    }
    let mut response = StopTurnResponse::default();
    response.stopped = api.engine().stop_turn(&of.id, request.turn, caller.principal()).await?;
    Ok(Json(response))
}

/// Stops the running turn, and discards the waiting messages and the state.
#[utoipa::path(post, path = paths::CONVERSATION_CLOSE, tag = "conversations",
    request_body = CloseConversationRequest,
    params(("name" = String, Path, description = "The function's name"), ConversationQuery),
    responses((status = 200, body = ConversationView, description = "The conversation")))]
pub(crate) async fn close(
    State(api): State<Api>,
    Addressed(of, caller): Addressed,
    headers: HeaderMap,
    body: Body,
) -> Response<ConversationView> {
    let request: CloseConversationRequest =
        extract::json(&headers, body, REQUEST_BYTES_MAX).await?;
    let through = request.through.unwrap_or(find(&api, &of).await?.mailbox.next - 1);
    api.engine().close_conversation(&of.id, through, caller.principal()).await?;
    Ok(Json(message::conversation(&find(&api, &of).await?)))
}

/// Permanently deletes a closed conversation with its messages and turns.
#[utoipa::path(delete, path = paths::CONVERSATION, tag = "conversations",
    params(("name" = String, Path, description = "The function's name"), ConversationQuery),
    responses((status = 200, body = DeleteResponse, description = "It does not exist")))]
pub(crate) async fn purge(
    State(api): State<Api>,
    _: Purger,
    Addressed(of, caller): Addressed,
) -> Response<DeleteResponse> {
    let mut response = DeleteResponse::default();
    response.deleted = of.read(api.engine()).await?.is_some();
    let purge =
        Purge { engine: api.engine(), blobs: api.blobs(), by: caller.principal(), ended_by: None };
    purge.conversation(&of.id).await?;
    Ok(Json(response))
}
