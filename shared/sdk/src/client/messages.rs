//! Signals that wait for their receiver, and conversations.

use reqwest::Method;
use serde::Serialize;
use serde::de::DeserializeOwned;
use standfast_protocol::conversations::{
    CloseConversationRequest, ConversationMessage, ConversationPage, ConversationQuery,
    ConversationState, ConversationView, ConversationsQuery, MessagesQuery, StopTurnRequest,
    StopTurnResponse,
};
use standfast_protocol::messages::{MessagePage, MessageRequest, MessageResponse, SignalQuery};
use standfast_protocol::paths::{self, fill};
use standfast_protocol::schedules::DeleteResponse;

use super::{Client, new_key, query_pairs};
use crate::Error;
use crate::http::RetryMode;

impl Client {
    /// Sends a signal by key. With `keep` it waits for its receiver, and with `start` it starts one
    /// if no open task has the key.
    ///
    /// ```no_run
    /// # async fn example(client: standfast_sdk::Client) -> Result<(), standfast_sdk::Error> {
    /// use standfast_sdk::protocol::messages::MessageRequest;
    ///
    /// let mut signal = MessageRequest::new("item", "customer-7");
    /// (signal.payload, signal.start) = (Some("tea".into()), Some("basket".into()));
    /// let task = &client.signal_by_key(&signal).await?.tasks[0];
    /// # Ok(())
    /// # }
    /// ```
    pub async fn signal_by_key(&self, signal: &MessageRequest) -> Result<MessageResponse, Error> {
        let (mut signal, mut retry) = (signal.clone(), RetryMode::IfNotAccepted);
        if signal.keep.is_some() || signal.start.is_some() {
            signal.id.get_or_insert_with(new_key);
            retry = RetryMode::Always;
        }
        self.http
            .fetch(self.http.call(Method::POST, paths::SIGNALS).json(&signal)?.retry_mode(retry))
            .await
    }

    /// Lists the caller's kept signals that are waiting or have expired.
    pub async fn signals(&self, query: &SignalQuery) -> Result<MessagePage, Error> {
        self.read_with(paths::SIGNALS, query).await
    }

    /// Lists the caller's conversations.
    pub async fn conversations(
        &self,
        query: &ConversationsQuery,
    ) -> Result<ConversationPage, Error> {
        self.read_with(paths::CONVERSATIONS, query).await
    }

    /// Reads a conversation of the function `name`.
    pub async fn conversation(
        &self,
        name: &str,
        of: &ConversationQuery,
    ) -> Result<ConversationView, Error> {
        self.read_with(&fill(paths::CONVERSATION, &[name]), of).await
    }

    /// Reads a conversation's state after its last finished turn.
    pub async fn conversation_state(
        &self,
        name: &str,
        of: &ConversationQuery,
    ) -> Result<ConversationState, Error> {
        self.read_with(&fill(paths::CONVERSATION_STATE, &[name]), of).await
    }

    /// Lists a conversation's messages, or waits for one to reach a turn.
    pub async fn messages(&self, name: &str, query: &MessagesQuery) -> Result<MessagePage, Error> {
        self.read_with(&fill(paths::CONVERSATION_MESSAGES, &[name]), query).await
    }

    /// Sends a message to a conversation.
    pub async fn send_message(
        &self,
        name: &str,
        of: &ConversationQuery,
        mut message: ConversationMessage,
    ) -> Result<MessageResponse, Error> {
        message.id.get_or_insert_with(new_key);
        self.post_with(&fill(paths::CONVERSATION_MESSAGES, &[name]), of, &message).await
    }

    /// Stops a turn. Returns false if it had already ended.
    pub async fn stop_turn(
        &self,
        name: &str,
        of: &ConversationQuery,
        turn: u64,
    ) -> Result<bool, Error> {
        let mut request = StopTurnRequest::default();
        request.turn = turn;
        Ok(self
            .post_with::<StopTurnResponse>(&fill(paths::CONVERSATION_STOP, &[name]), of, &request)
            .await?
            .stopped)
    }

    /// Stops the running turn, and discards the waiting messages and the state.
    pub async fn close_conversation(
        &self,
        name: &str,
        of: &ConversationQuery,
    ) -> Result<ConversationView, Error> {
        let mut request = CloseConversationRequest::default();
        request.through = Some(self.conversation(name, of).await?.last_message);
        self.post_with(&fill(paths::CONVERSATION_CLOSE, &[name]), of, &request).await
    }

    /// Permanently deletes a closed conversation, and returns whether it existed.
    pub async fn purge_conversation(
        &self,
        name: &str,
        of: &ConversationQuery,
    ) -> Result<bool, Error> {
        let call = self.http.call(Method::DELETE, &fill(paths::CONVERSATION, &[name]));
        Ok(self
            .http
            .fetch::<DeleteResponse>(call.query(query_pairs(of)?).retry_mode(RetryMode::Always))
            .await?
            .deleted)
    }

    async fn read_with<T: DeserializeOwned>(
        &self,
        path: &str,
        query: &impl Serialize,
    ) -> Result<T, Error> {
        self.http.fetch(self.http.call(Method::GET, path).query(query_pairs(query)?)).await
    }

    async fn post_with<T: DeserializeOwned>(
        &self,
        path: &str,
        of: &ConversationQuery,
        body: &impl Serialize,
    ) -> Result<T, Error> {
        let call = self.http.call(Method::POST, path).query(query_pairs(of)?).json(body)?;
        self.http.fetch(call.retry_mode(RetryMode::Always)).await
    }
}
