//! Signs rejected messages, so that they keep their sender when an operator replays them.
//!
//! A rejected message loses its token and its validated broker user. An HMAC over sender and
//! message replaces them. It is valid only for that message, which is idempotent, so a leaked
//! signature grants nothing.

use std::sync::{Mutex, PoisonError};

use subtle::ConstantTimeEq;

use crate::installation::hmac::hmac_sha256;
use crate::{Engine, EngineError};

const KEY_FIELD: &str = "seal-key";

/// How a message's sender was authenticated.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum MessageSender {
    /// A token, by its ID.
    Token(String),
    /// A broker user, by name.
    User(String),
}

impl MessageSender {
    fn to_text(&self) -> String {
        match self {
            Self::Token(id) => format!("token:{id}"),
            Self::User(name) => format!("user:{name}"),
        }
    }

    fn parse(text: &str) -> Option<Self> {
        match text.split_once(':')? {
            ("token", id) => Some(Self::Token(id.to_owned())),
            ("user", name) => Some(Self::User(name.to_owned())),
            _ => None,
        }
    }
}

/// The parts of a message that a signature covers.
#[derive(Clone, Copy, Debug)]
pub struct SignedMessage<'a> {
    pub message_id: &'a str,
    pub routing_key: &'a str,
    pub body: &'a [u8],
    /// The headers that name a tenant or an end user.
    pub delegation: [Option<&'a str>; 3],
}

/// Creates and verifies signatures, and caches the signing key.
#[derive(Debug, Default)]
pub(crate) struct SenderSignatures(Mutex<Option<Vec<u8>>>);

impl SenderSignatures {
    /// Signs a message with its sender. The signature has the form `HMAC_HEX SENDER`.
    pub async fn sign(
        &self,
        engine: &Engine,
        sender: &MessageSender,
        of: &SignedMessage<'_>,
    ) -> Result<String, EngineError> {
        let (key, name) = (self.key(engine).await?, sender.to_text());
        Ok(format!("{} {name}", hex::encode(hmac(&key, &name, of))))
    }

    /// Returns the sender in a signature, or `None` unless this installation issued the signature
    /// for this message.
    pub async fn verify(
        &self,
        engine: &Engine,
        seal: &str,
        of: &SignedMessage<'_>,
    ) -> Result<Option<MessageSender>, EngineError> {
        let Some((found, name)) = seal.split_once(' ') else { return Ok(None) };
        let right = hex::encode(hmac(&self.key(engine).await?, name, of));
        let same = bool::from(found.as_bytes().ct_eq(right.as_bytes()));
        Ok(MessageSender::parse(name).filter(|_| same))
    }

    /// Reads the installation's signing key, creating it on first use. Processes that create it
    /// concurrently get the same key.
    pub async fn key(&self, engine: &Engine) -> Result<Vec<u8>, EngineError> {
        if let Some(key) = &*self.0.lock().unwrap_or_else(PoisonError::into_inner) {
            return Ok(key.clone());
        }
        let fresh = || [engine.random(), engine.random(), engine.random()].concat();
        let key = engine.load_or_create(KEY_FIELD, fresh).await?;
        *self.0.lock().unwrap_or_else(PoisonError::into_inner) = Some(key.clone());
        Ok(key)
    }
}

/// Computes the HMAC of a sender's name and a message, with each part prefixed by its length.
fn hmac(key: &[u8], name: &str, of: &SignedMessage<'_>) -> [u8; 32] {
    let mut data = Vec::with_capacity(of.body.len() + 512);
    for part in [name.as_bytes(), of.message_id.as_bytes(), of.routing_key.as_bytes(), of.body] {
        data.extend_from_slice(&(part.len() as u64).to_be_bytes());
        data.extend_from_slice(part);
    }
    if of.delegation != [None; 3] {
        data.extend(serde_json::json!(of.delegation).to_string().bytes());
    }
    hmac_sha256(key, &data)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hmac_matches_the_rfc_4231_test_vectors() {
        for (key, data, right) in [
            // RFC 4231, cases 1 and 2.
            (
                &[0x0b; 20][..],
                "Hi There",
                "b0344c61d8db38535ca8afceaf0bf12b881dc200c9833da726e9376c2e32cff7",
            ),
            (
                b"Jefe",
                "what do ya want for nothing?",
                "5bdcc146bf60754e6a042426089575c75a003f089d2739839dec58b964ec3843",
            ),
        ] {
            assert_eq!(hex::encode(hmac_sha256(key, data.as_bytes())), right);
        }
    }

    #[test]
    fn a_signature_covers_every_part_and_its_boundaries() {
        let of = |message_id, routing_key, body| SignedMessage {
            message_id,
            routing_key,
            body,
            delegation: [None; 3],
        };
        let one = hmac(b"k", "user:a", &of("m", "submit", b"{}"));
        for other in [
            hmac(b"l", "user:a", &of("m", "submit", b"{}")),
            hmac(b"k", "user:b", &of("m", "submit", b"{}")),
            hmac(b"k", "user:a", &of("n", "submit", b"{}")),
            hmac(b"k", "user:a", &of("m", "stop", b"{}")),
            hmac(b"k", "user:a", &of("m", "submit", b"[]")),
            hmac(
                b"k",
                "user:a",
                &SignedMessage { delegation: [Some("t"); 3], ..of("m", "submit", b"{}") },
            ),
            hmac(b"k", "user:am", &of("", "submit", b"{}")),
        ] {
            assert_ne!(one, other);
        }
    }

    #[test]
    fn senders_round_trip() {
        for sender in [MessageSender::Token("k1".into()), MessageSender::User("a:b".into())] {
            assert_eq!(MessageSender::parse(&sender.to_text()), Some(sender));
        }
        assert_eq!(MessageSender::parse("x"), None);
    }
}
