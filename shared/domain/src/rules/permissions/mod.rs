//! Authorization.
//!
//! A token's roles limit its actions in the installation, and a task lists the principals with
//! access to it. Both must allow an action, except that admins can access every task. A caller
//! who acts in a tenant can access only the tasks of that tenant.
//!
//! ```text
//!             view  answer  operate  stop  hand over      (permissions on one task)
//! owner         x     x       x       x       x
//! operator      x     x       x       x
//! approver      x
//! viewer        x
//! submitter     x
//! admin         x     x       x       x       x
//! ```

pub mod delegation;
pub mod scoped;

use std::collections::BTreeSet;
use std::fmt;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::ids::{Principal, Tenant};
use crate::plan::{Fault, Plan};
use crate::state::ceiling::Ceiling;
use crate::state::record::Meta;

/// An installation-wide role. A token has one or more.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Role {
    /// Can do everything, on every task.
    Admin,
    /// Can submit tasks, and act on a task as its task roles allow.
    Publisher,
    /// Can act on a task as its task roles allow, but cannot submit tasks.
    Participant,
    /// Announces handlers and claims attempts.
    Worker,
    /// An application's back end. It can act for tenants and end users, and create scoped tokens.
    Delegate,
    /// Can read sensitive values in the tasks that its other roles let it see.
    Auditor,
}

impl Role {
    pub const ALL: [Self; 6] = [
        Self::Admin,
        Self::Publisher,
        Self::Participant,
        Self::Worker,
        Self::Delegate,
        Self::Auditor,
    ];

    /// Returns the wire name.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Admin => "admin",
            Self::Publisher => "publisher",
            Self::Participant => "participant",
            Self::Worker => "worker",
            Self::Delegate => "delegate",
            Self::Auditor => "auditor",
        }
    }
}

impl fmt::Display for Role {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

/// The permission that a command requires. Every command requires one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Permission {
    /// View a task's state, steps, logs, artifacts, events and effects.
    View,
    /// Answer a task's holds.
    Answer,
    /// Pause and resume a task, and stop one of its attempts.
    Operate,
    /// Cancel a task.
    Stop,
    /// Transfer a task to another owner.
    HandOver,
    /// Submit tasks.
    Submit,
    /// List the tasks that the caller may view.
    List,
    /// Announce handlers, and claim, renew and complete attempts.
    Work,
    /// Access installation-wide information, such as metrics.
    Administer,
    /// Restore damaged records of a task.
    Repair,
    /// Act for tenants and end users, set the budgets of tenants, and create scoped tokens.
    Delegate,
    /// Read sensitive values.
    Reveal,
}

impl Permission {
    pub const ALL: [Self; 12] = [
        Self::View,
        Self::Answer,
        Self::Operate,
        Self::Stop,
        Self::HandOver,
        Self::Submit,
        Self::List,
        Self::Work,
        Self::Administer,
        Self::Repair,
        Self::Delegate,
        Self::Reveal,
    ];

    /// Returns the wire name.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::View => "view",
            Self::Answer => "answer",
            Self::Operate => "operate",
            Self::Stop => "stop",
            Self::HandOver => "hand_over",
            Self::Submit => "submit",
            Self::List => "list",
            Self::Work => "work",
            Self::Administer => "administer",
            Self::Repair => "repair",
            Self::Delegate => "delegate",
            Self::Reveal => "reveal",
        }
    }

    /// Returns the task roles that have this permission. Empty for an installation-wide permission.
    pub fn task_roles(self) -> &'static [TaskRole] {
        match self {
            Self::View => &TaskRole::ALL,
            Self::Answer | Self::Operate | Self::Stop => &[TaskRole::Owner, TaskRole::Operator],
            Self::HandOver => &[TaskRole::Owner],
            Self::Submit
            | Self::List
            | Self::Work
            | Self::Administer
            | Self::Repair
            | Self::Delegate
            | Self::Reveal => &[],
        }
    }

    /// Returns the token roles that allow this permission. A permission on a task also requires one
    /// of its task roles, unless the caller is an admin.
    pub fn roles(self) -> &'static [Role] {
        match self {
            Self::Submit => &[Role::Publisher, Role::Admin],
            Self::Work => &[Role::Worker, Role::Admin],
            Self::Administer | Self::Repair => &[Role::Admin],
            Self::Delegate => &[Role::Delegate, Role::Admin],
            Self::Reveal => &[Role::Auditor, Role::Admin],
            Self::View
            | Self::Answer
            | Self::Operate
            | Self::Stop
            | Self::HandOver
            | Self::List => &[Role::Participant, Role::Publisher, Role::Admin],
        }
    }
}

impl fmt::Display for Permission {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

/// A principal's role in one task.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum TaskRole {
    /// The current owner.
    Owner,
    /// Can act on the task, like its owner, but cannot hand it over.
    Operator,
    /// Is named in the plan's `approvers`, and can view the task.
    Approver,
    Viewer,
    Submitter,
}

impl TaskRole {
    pub const ALL: [Self; 5] =
        [Self::Owner, Self::Operator, Self::Approver, Self::Viewer, Self::Submitter];

    /// Returns the wire name.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Owner => "owner",
            Self::Operator => "operator",
            Self::Approver => "approver",
            Self::Viewer => "viewer",
            Self::Submitter => "submitter",
        }
    }
}

/// The groups that a principal belongs to.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Groups {
    /// Every group. Used for the local user of embedded mode.
    All,
    Named(BTreeSet<Principal>),
}

impl Groups {
    pub fn contains(&self, group: &Principal) -> bool {
        match self {
            Self::All => group.is_group(),
            Self::Named(groups) => groups.contains(group),
        }
    }
}

/// An authenticated caller, as described by its token.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Identity {
    pub principal: Principal,
    pub roles: BTreeSet<Role>,
    pub groups: Groups,
    /// The groups of the end user, if `principal` has one.
    pub user_groups: BTreeSet<Principal>,
    /// Whether it holds an approval link, which reaches one request.
    pub has_link: bool,
    /// Restricts its plans, its claims and the owners that it may assign.
    pub ceiling: Arc<Ceiling>,
}

impl Identity {
    /// Creates an identity with one role, no groups and no ceiling.
    pub fn new(principal: Principal, role: Role) -> Self {
        Self {
            principal,
            roles: BTreeSet::from([role]),
            groups: Groups::Named(BTreeSet::new()),
            user_groups: BTreeSet::new(),
            has_link: false,
            ceiling: Arc::default(),
        }
    }

    /// Returns the local user of embedded mode, who is an admin and a member of every group.
    pub fn local() -> Self {
        Self { groups: Groups::All, ..Self::new(Principal::local(), Role::Admin) }
    }

    pub fn tenant(&self) -> Option<Tenant> {
        self.principal.tenant()
    }

    /// Returns true for an admin of the whole installation, who is not acting in a tenant.
    pub fn is_admin(&self) -> bool {
        self.roles.contains(&Role::Admin) && self.tenant().is_none()
    }

    /// Returns false if a tenant boundary separates the caller from `owner`.
    pub fn can_reach(&self, owner: &Principal) -> bool {
        match self.tenant() {
            Some(own) => owner.tenant() == Some(own),
            // A back end that forgets the tenant must not reach every tenant through its groups.
            None => {
                owner.tenant().is_none() || self.is_admin() || !self.roles.contains(&Role::Delegate)
            }
        }
    }

    /// Returns true if the caller may use the keys and conversations of `owner`.
    pub fn can_act_as(&self, owner: &Principal) -> bool {
        self.can_reach(owner) && (self.roles.contains(&Role::Admin) || self.matches(owner))
    }

    /// Returns true if `named` is the caller's account or one of its groups.
    pub fn matches(&self, named: &Principal) -> bool {
        let name = named.account().person();
        named.tenant().is_none_or(|tenant| self.tenant() == Some(tenant))
            && (name == self.principal.account().person() || self.groups.contains(&name))
    }

    /// Returns its account and groups in its tenant, or `None` if it is a member of every group.
    pub fn names(&self) -> Option<Vec<Principal>> {
        let Groups::Named(groups) = &self.groups else { return None };
        let groups = groups.iter().map(|group| group.in_tenant_of(&self.principal));
        Some([self.principal.account()].into_iter().chain(groups).collect())
    }

    /// Returns the groups to which approver rules apply: those of the end user, if there is one.
    pub fn acting_groups(&self) -> Groups {
        match self.principal.user() {
            Some(_) => Groups::Named(self.user_groups.clone()),
            None => self.groups.clone(),
        }
    }

    /// Returns true if `named`, as an approver, is the acting person or one of their groups.
    pub fn is_addressed_by(&self, named: &Principal) -> bool {
        named.is_same_person(&self.principal) || self.acting_groups().contains(&named.person())
    }

    /// Returns true if one of the token's roles allows the permission.
    pub fn has_permission(&self, right: Permission) -> bool {
        let is_global = matches!(right, Permission::Work | Permission::Administer);
        right.roles().iter().any(|role| self.roles.contains(role))
            && !(is_global && self.tenant().is_some())
    }

    /// Returns the permission that the caller needs to purge the tasks that it can see.
    pub fn purge_permission(&self) -> Permission {
        self.tenant().map_or(Permission::Administer, |_| Permission::Delegate)
    }

    /// Returns true if the caller has a permission on the task with these principals.
    pub fn has_task_permission(&self, right: Permission, principals: &TaskPrincipals<'_>) -> bool {
        self.has_permission(right)
            && self.can_reach(&principals.meta.submitted_by)
            && (self.roles.contains(&Role::Admin)
                || right.task_roles().iter().any(|part| principals.has_role(*part, self)))
    }

    /// Returns true if the caller may submit a task with this owner.
    ///
    /// Owners must answer holds and may be charged. A caller who is not an admin may therefore name
    /// only itself or one of its groups, unless its ceiling lists other owners.
    pub fn can_assign_owner(&self, owner: &Principal) -> bool {
        match &self.ceiling.owners {
            Some(owners) => {
                self.matches(owner) || owners.iter().any(|naming| naming.matches(owner))
            }
            None => self.roles.contains(&Role::Admin) || self.matches(owner),
        }
    }

    /// Returns an error for every part of a plan that the caller may not submit.
    pub fn plan_violations(&self, plan: &Plan) -> Vec<Fault> {
        let mut faults = Vec::new();
        for (at, plan) in plan.with_nested() {
            if let Some(owner) = plan.owner.as_ref().filter(|owner| !self.can_assign_owner(owner)) {
                let message = format!(
                    "you cannot set `{owner}` as owner; omit `owner` to own the task yourself"
                );
                faults.push(Fault { pointer: format!("{at}/owner"), message });
            }
        }
        faults.extend(self.ceiling.plan_violations(plan));
        faults
    }

    /// Returns true if the caller may hand a task over to `owner`. Any owner is allowed, unless the
    /// caller's ceiling lists owners.
    pub fn can_hand_over_to(&self, owner: &Principal) -> bool {
        self.ceiling.owners.is_none() || self.can_assign_owner(owner)
    }
}

/// The principals that have a role in one task.
#[derive(Clone, Copy, Debug)]
pub struct TaskPrincipals<'a> {
    owner: &'a Principal,
    meta: &'a Meta,
}

impl<'a> TaskPrincipals<'a> {
    /// Combines the current owner with the principals named at submission.
    pub fn of(owner: &'a Principal, meta: &'a Meta) -> Self {
        Self { owner, meta }
    }

    /// Lists the principals that have a role.
    pub fn with_role(&self, part: TaskRole) -> Vec<&'a Principal> {
        match part {
            TaskRole::Owner => vec![self.owner],
            TaskRole::Operator => self.meta.operators.iter().collect(),
            TaskRole::Approver => self.meta.approvers.iter().collect(),
            TaskRole::Viewer => self.meta.viewers.iter().collect(),
            TaskRole::Submitter => vec![&self.meta.submitted_by],
        }
    }

    /// Lists the principals whose task roles have a permission, without duplicates.
    pub fn allowed_principals(&self, right: Permission) -> Vec<&'a Principal> {
        let mut all = Vec::new();
        for named in right.task_roles().iter().flat_map(|part| self.with_role(*part)) {
            if !all.contains(&named) {
                all.push(named);
            }
        }
        all
    }

    fn has_role(&self, part: TaskRole, who: &Identity) -> bool {
        match part {
            TaskRole::Owner => who.matches(self.owner),
            TaskRole::Operator => self.meta.operators.iter().any(|named| who.matches(named)),
            TaskRole::Approver => self.meta.approvers.iter().any(|named| who.matches(named)),
            TaskRole::Viewer => self.meta.viewers.iter().any(|named| who.matches(named)),
            TaskRole::Submitter => who.matches(&self.meta.submitted_by),
        }
    }
}

#[cfg(test)]
mod tests;
