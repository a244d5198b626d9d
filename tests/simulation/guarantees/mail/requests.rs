//! Senders that retry, and the checks of their responses.

use std::fmt::Debug;

use serde_json::Value;

use crate::guarantees::client::{Client, UNAVAILABLE};
use crate::guarantees::plans::OWNER;
use crate::guarantees::sessions::POLL_INTERVAL;
use crate::trace::pause;

impl Client {
    pub(super) fn require(&self, check: &str, holds: bool, detail: impl Debug) {
        self.world.trace.count(&format!("mail {check}"));
        if !holds {
            let moment = self.moment();
            self.mail().violations.push(format!("{check}: at trace line {moment}: {detail:?}"));
        }
    }

    /// Repeats a request until its outcome is known.
    pub(super) async fn insist(&self, user: &str, path: &str, body: &Value) -> (u16, Value) {
        loop {
            match self.request(user, path, "", body).await {
                (UNAVAILABLE, _) => pause(POLL_INTERVAL).await,
                response => return response,
            }
        }
    }

    pub(super) async fn get(&self, path: &str) -> Value {
        self.insist(OWNER, path, &Value::Null).await.1
    }

    /// Lets two senders send three messages each. Returns the IDs in the order of their numbers.
    pub(super) async fn send_messages(
        &self,
        path: &str,
        body: impl Fn(&str) -> Value,
    ) -> Vec<String> {
        let sender = async |name| {
            let mut sent = Vec::new();
            for id in (0..3).map(|index| format!("{name}{index}")) {
                pause(self.world.random_duration(0, 2_500)).await;
                let body = body(&id);
                let number = self.send_message(path, &body).await;
                if self.world.chance(250) {
                    self.require(
                        "DuplicateIsRecognised",
                        self.send_message(path, &body).await == number,
                        &id,
                    );
                }
                sent.push((number, id));
            }
            self.require("SenderOrderIsKept", sent.is_sorted(), &sent);
            sent
        };
        let mut all = futures::future::join_all(["a", "b"].map(&sender)).await.concat();
        all.sort();
        self.require("NumbersAreUnique", all.iter().map(|it| it.0).eq(1..=6), &all);
        all.into_iter().map(|(_, id)| id).collect()
    }

    async fn send_message(&self, path: &str, body: &Value) -> u64 {
        loop {
            match self.insist(OWNER, path, body).await {
                (200, sent) => return sent["number"].as_u64().unwrap(),
                (409, _) => self.world.trace.count("mail busy"),
                (_, problem) => panic!("a message was refused: {problem}"),
            }
            pause(POLL_INTERVAL).await;
        }
    }
}
