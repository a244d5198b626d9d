//! Applies the domain's permission rules to stored tasks.

use standfast_domain::error::CommandRejection;
use standfast_domain::ids::{Principal, TaskId};
use standfast_domain::rules::permissions::{Identity, Permission, TaskPrincipals};
use standfast_domain::state::record::Meta;

use crate::RequestError;
use crate::queries::records::TaskRecords;

/// Returns whether the caller may see a task.
pub fn may_see(caller: &Identity, meta: &Meta) -> bool {
    caller.has_task_permission(Permission::View, &TaskPrincipals::of(&meta.owner, meta))
}

/// Returns a task's records if it exists and the caller may see it.
pub fn require_visible(
    caller: &Identity,
    task: &TaskId,
    records: Option<TaskRecords>,
) -> Result<TaskRecords, RequestError> {
    match records {
        Some(records) if may_see(caller, &records.meta) => Ok(records),
        Some(_) => Err(RequestError::Hidden(task.clone())),
        None => Err(CommandRejection::TaskNotFound(task.clone()).into()),
    }
}

/// Requires a permission on a task that the caller may see.
pub fn require_on_task(
    caller: &Identity,
    permission: Permission,
    records: &TaskRecords,
) -> Result<(), RequestError> {
    let principals = TaskPrincipals::of(&records.meta.owner, &records.meta);
    if caller.has_task_permission(permission, &principals) {
        return Ok(());
    }
    let roles = Vec::from_iter(permission.task_roles().iter().map(|role| role.as_str()));
    let names = principals.allowed_principals(permission).into_iter().map(Principal::to_string);
    let (roles, names) = (roles.join(" or "), Vec::from_iter(names).join(", "));
    let detail = format!(
        "missing permission `{permission}` on the task: ask {roles} ({names}), or an admin"
    );
    Err(RequestError::Forbidden(permission, records.task.clone(), detail))
}
