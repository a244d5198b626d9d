//! Converts a worker's completion into the engine's report.

use std::collections::BTreeMap;

use serde_json::Value;
use standfast_domain::amounts::{Amounts, USD, is_counted, parse_amount};
use standfast_domain::ids::{Meter, TaskId};
use standfast_domain::state::outcome::{ErrorDetails, FailureClass as Class};
use standfast_domain::state::view::Attempt;
use standfast_domain::time::Span;
use standfast_engine::commands::uploads::completed_artifacts;
use standfast_engine::dispatch::claims::OutcomeReport;
use standfast_protocol::claims::{FailureClass, Outcome};
use standfast_protocol::completions::Completion;

use crate::Api;
use crate::middleware::extract::{self, bad_parameter};
use crate::middleware::problems::ApiError;
use crate::routes::workers::effects;

/// Reads amounts by name.
pub(crate) fn amounts(given: &BTreeMap<String, Value>, at: &str) -> Result<Amounts, ApiError> {
    let mut amounts = Amounts::default();
    for (name, value) in given {
        let refuse = |message: String| Err(bad_parameter(&format!("{at}/{name}"), message));
        match (Meter::new(name), parse_amount(value)) {
            (Ok(_), _) if is_counted(name) => {
                return refuse("is counted automatically; remove it".to_owned());
            }
            (Ok(meter), Some(amount)) => amounts.report(meter, amount),
            (Ok(_), None) => return refuse(format!("expected an amount, found {value}")),
            (Err(fault), _) => return refuse(fault.to_string()),
        }
    }
    Ok(amounts)
}

/// Converts a completion, whose artifacts must have been uploaded. `result` is ignored with a
/// failure and `error` with a success, so that neither can invalidate the outcome.
pub(crate) async fn report(
    api: &Api,
    task: &TaskId,
    at: &Attempt,
    completion: Completion,
    may_expect_artifact: bool,
) -> Result<OutcomeReport, ApiError> {
    let Completion { outcome, cost, error, result, .. } = completion;
    let cost = amounts(&cost, "/cost")?;
    // `cost_usd_micros` is also 0 if nothing was reported.
    let cost = |usd_micros| match usd_micros > cost.get(USD) {
        true => cost.with_usd(usd_micros),
        false => cost.clone(),
    };
    Ok(match outcome {
        Outcome::Succeeded { output, artifacts, cost_usd_micros, checkpoint, then } => {
            extract::check_depth(&output, "/outcome/output")?;
            let artifacts =
                completed_artifacts(api.engine(), task, at, artifacts, may_expect_artifact).await?;
            let then = Value::Array(then);
            let cost = cost(cost_usd_micros);
            OutcomeReport::Succeeded { output, artifacts, cost, checkpoint, then, result }
        }
        Outcome::Failed { class, message, retry_after_ms, output, cost_usd_micros, effect } => {
            extract::check_depth(&output, "/outcome/output")?;
            let class = match class {
                FailureClass::Retryable => Class::Retryable,
                FailureClass::Permanent => Class::Permanent,
                FailureClass::RateLimited => Class::RateLimited,
                FailureClass::Timeout => Class::Timeout,
                FailureClass::Cancelled => Class::Cancelled,
            };
            let retry_after = retry_after_ms.map(Span::from_millis);
            let effect = effects::declared_effect_end(effect)?;
            let cost = cost(cost_usd_micros);
            let error = error.map(|it| {
                let data = it.data.filter(|data| extract::check_depth(data, "/error/data").is_ok());
                let (type_name, stack, cause) = (it.type_name, it.stack, it.cause);
                Box::new(ErrorDetails { type_name, stack, cause, data })
            });
            OutcomeReport::Failed { class, message, retry_after, output, cost, effect, error }
        }
    })
}
