//! Reads and sets the budgets of tenants.

use axum::Json;
use axum::body::Body;
use axum::extract::State;
use axum::http::HeaderMap;
use serde_json::Value;
use standfast_domain::ids::Tenant;
use standfast_domain::plan::tenant_budget::BudgetTerms;
use standfast_engine::RequestError;
use standfast_engine::commands::tenant_budgets::TenantBudget;
use standfast_protocol::limits::REQUEST_BYTES_MAX;
use standfast_protocol::paths;
use standfast_protocol::tenants::{TenantBudgetRequest, TenantBudgetView};

use crate::middleware::auth::{Authorized, Caller, required};
use crate::middleware::extract::{self, PathParams, bad_parameter};
use crate::middleware::problems::ApiError;
use crate::{Api, views};

/// Returns a tenant's budget and its usage.
#[utoipa::path(get, path = paths::TENANT_BUDGET, tag = "tenants",
    params(("name" = String, Path, description = "The tenant")),
    responses((status = 200, body = TenantBudgetView, description = "The budget")))]
pub(crate) async fn budget(
    State(api): State<Api>,
    caller: Authorized<required::Delegate>,
    path: PathParams,
) -> Result<Json<TenantBudgetView>, ApiError> {
    let tenant = tenant(&caller, &path)?;
    Ok(view(&tenant, &api.engine().tenant_budget(&tenant).await?))
}

/// Sets or removes a tenant's budget, and resumes the tasks that it has held.
#[utoipa::path(put, path = paths::TENANT_BUDGET, tag = "tenants",
    request_body = TenantBudgetRequest,
    params(("name" = String, Path, description = "The tenant")),
    responses((status = 200, body = TenantBudgetView, description = "The budget")))]
pub(crate) async fn set_budget(
    State(api): State<Api>,
    caller: Authorized<required::Delegate>,
    path: PathParams,
    headers: HeaderMap,
    body: Body,
) -> Result<Json<TenantBudgetView>, ApiError> {
    let tenant = tenant(&caller, &path)?;
    let request: Value = extract::json(&headers, body, REQUEST_BYTES_MAX).await?;
    let terms = BudgetTerms::read(&request).map_err(RequestError::Invalid)?;
    Ok(view(&tenant, &api.engine().set_tenant_budget(&tenant, &terms).await?))
}

fn tenant(caller: &Caller, path: &PathParams) -> Result<Tenant, ApiError> {
    let tenant = Tenant::new(path.name()).map_err(|error| bad_parameter("tenant", error.0))?;
    match caller.identity.tenant() {
        Some(own) if own != tenant => {
            Err(ApiError::not_found(format!("the request is limited to tenant `{own}`")))
        }
        Some(_) | None => Ok(tenant),
    }
}

fn view(tenant: &Tenant, budget: &TenantBudget) -> Json<TenantBudgetView> {
    let mut view = TenantBudgetView::default();
    view.tenant = tenant.to_string();
    view.limits = views::lease::limits(&budget.lease);
    view.per = budget.period.as_ref().map(|it| it.per.as_str().to_owned());
    view.resets_at = budget.period.as_ref().map(|it| it.resets_at.rfc3339());
    Json(view)
}
