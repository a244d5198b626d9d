//! Who has published a message.

use standfast_domain::ids::Principal;
use standfast_domain::rules::permissions::delegation::{Delegation, DelegationError};
use standfast_engine::EngineError;
use standfast_engine::installation::signatures::MessageSender;
use standfast_engine::installation::tokens::{Identity, Role, TokenStatus};
use standfast_engine::ports::Delivery;
use standfast_protocol::amqp::{SENDER_HEADER, TOKEN_HEADER, TRIGGER};
use standfast_protocol::problem::ProblemKind;

use super::problems::refused;
use super::rejection::signed_content;
use super::triggers::trigger_sender;
use super::{Intake, IntakeError, header};

impl Intake {
    /// Returns the publisher, with the tenant and end user that its message names.
    pub(super) async fn identify(&self, delivery: &Delivery) -> Result<Identity, IntakeError> {
        let (_, identity) = self.sender(delivery).await?;
        let [tenant, user, groups] = signed_content(delivery).delegation;
        let delegated =
            Delegation::parse(tenant, user, groups).and_then(|it| identity.delegated(&it));
        delegated.map_err(|error| match error {
            DelegationError::Invalid(..) => refused(ProblemKind::InvalidRequest, error.to_string()),
            _ => refused(ProblemKind::Forbidden, error.to_string()),
        })
    }

    /// Returns the signature that proves the sender of a copy, and the sender's name if known.
    pub(super) async fn seal(
        &self,
        delivery: &Delivery,
    ) -> Result<Option<(String, String)>, EngineError> {
        let sender = match delivery.routing_key.as_str() {
            TRIGGER => self.trigger_of(delivery).await.map(|name| (trigger_sender(&name), name)),
            _ => {
                self.sender(delivery).await.map(|(sender, who)| (sender, who.principal.to_string()))
            }
        };
        match sender {
            Ok((sender, name)) => Ok(Some((
                self.tokens.sign_message(&sender, &signed_content(delivery)).await?,
                name,
            ))),
            Err(IntakeError::Problem(_)) => Ok(None),
            Err(IntakeError::RetryLater(error)) => Err(error),
        }
    }

    /// Finds out who publishes, and by what that is known: the signature of a message that was
    /// rejected before and is sent again, else the token in the header, else the user that the
    /// broker has validated.
    pub(super) async fn sender(
        &self,
        delivery: &Delivery,
    ) -> Result<(MessageSender, Identity), IntakeError> {
        let unknown = |detail: &str| refused(ProblemKind::Unauthorized, detail);
        if let Some(signature) = header(delivery, SENDER_HEADER) {
            let opened = self.tokens.verify_signature(signature, &signed_content(delivery)).await;
            let sender = opened.map_err(IntakeError::RetryLater)?.ok_or_else(|| {
                unknown(
                    "the `standfast-sender` header does not match this message and installation",
                )
            })?;
            let identity = self.identity_of(&sender).await?;
            return Ok((sender, identity));
        }
        if let Some(token) = header(delivery, TOKEN_HEADER) {
            return match self.tokens.token_status(token).await.map_err(IntakeError::RetryLater)? {
                TokenStatus::Valid(known) => {
                    Ok((MessageSender::Token(known.token), known.identity))
                }
                TokenStatus::Expired => Err(unknown("the token has expired")),
                TokenStatus::Unknown => Err(unknown("unknown token")),
            };
        }
        let user = delivery.user_id.as_deref().ok_or_else(|| {
            unknown(
                "missing credentials: set the `user_id` property or the `standfast-token` header",
            )
        })?;
        let sender = MessageSender::User(user.to_owned());
        let identity = self.identity_of(&sender).await?;
        Ok((sender, identity))
    }

    /// Says who a sender is now, with the groups and the ceiling of now.
    pub(super) async fn identity_of(
        &self,
        sender: &MessageSender,
    ) -> Result<Identity, IntakeError> {
        let unknown = |detail: String| refused(ProblemKind::Unauthorized, detail);
        let known = match sender {
            MessageSender::Token(id) => self.tokens.status_by_id(id).await,
            MessageSender::User(user) => self.tokens.amqp_user_status(user).await,
        };
        match (known.map_err(IntakeError::RetryLater)?, sender) {
            (TokenStatus::Valid(known), _) => Ok(known.identity),
            (TokenStatus::Expired | TokenStatus::Unknown, MessageSender::Token(id)) => {
                Err(unknown(format!("token {id}, which sent the message, is no longer valid")))
            }
            (TokenStatus::Expired, MessageSender::User(user)) => {
                Err(unknown(format!("the grant for broker user `{user}` has expired")))
            }
            (TokenStatus::Unknown, MessageSender::User(user)) => {
                let Some(ceiling) = self.ungranted.clone() else {
                    return Err(unknown(format!(
                        "broker user `{user}` has no grant; an admin can create one with \
                         `standfast token create --amqp-user {user}`"
                    )));
                };
                let principal = Principal::new(format!("user:{user}"));
                let principal = principal.map_err(|fault| unknown(fault.to_string()))?;
                Ok(Identity { ceiling, ..Identity::new(principal, Role::Publisher) })
            }
        }
    }
}
