//! The budgets of tenants.

use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};
use utoipa::ToSchema;

use crate::leases::LimitView;

/// Sets a tenant's budget.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct TenantBudgetRequest {
    /// The limits by meter, as in a lease. An empty object removes the budget.
    pub limits: Map<String, Value>,
    /// `day` or `month`, by the calendar in UTC.
    pub per: String,
}

/// A tenant's budget, and its usage in the current period.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, ToSchema)]
#[non_exhaustive]
pub struct TenantBudgetView {
    /// The tenant's name.
    pub tenant: String,
    /// Empty if the tenant has no budget.
    pub limits: Vec<LimitView>,
    /// `day` or `month`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub per: Option<String>,
    /// When the next period starts.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub resets_at: Option<String>,
}
