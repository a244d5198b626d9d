//! Handles a message that announces the version of a data source.

use standfast_domain::rules::permissions::Permission;
use standfast_engine::RequestError;
use standfast_engine::commands::sources::announce_source;
use standfast_engine::ports::Delivery;
use standfast_protocol::amqp::SourceReply;
use standfast_protocol::problem::ProblemKind;
use standfast_protocol::sources::{AnnouncedSource, SourceVersion};

use super::problems::refused;
use super::{Intake, IntakeAnswer, IntakeError, body};

impl Intake {
    pub(super) async fn announce(&self, delivery: &Delivery) -> Result<IntakeAnswer, IntakeError> {
        let by = self.identify(delivery).await?;
        if by.principal.is_delegated() {
            let detail = "all tenants share the data sources; announce without a tenant or user";
            return Err(refused(ProblemKind::Forbidden, detail));
        }
        if !by.has_permission(Permission::Submit) {
            let detail =
                "announcing a source requires a token with the `publisher` or `admin` role";
            return Err(refused(ProblemKind::Forbidden, detail));
        }
        let source: SourceVersion = serde_json::from_value(body(delivery)?).map_err(|error| {
            let detail = format!("expected a body of the form `{{name, version}}`: {error}");
            refused(ProblemKind::InvalidRequest, detail)
        })?;
        match announce_source(&self.engine, &source.name, &source.version).await {
            Ok(stored) => {
                let announced = AnnouncedSource::new(source, stored.at.rfc3339());
                Ok(IntakeAnswer::Announced(Box::new(SourceReply::Announced(announced))))
            }
            Err(RequestError::Engine(error)) => Err(IntakeError::RetryLater(error)),
            Err(error) => Err(refused(ProblemKind::InvalidRequest, error.describe())),
        }
    }
}
