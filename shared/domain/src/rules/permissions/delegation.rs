//! Lets a back end act in a tenant, and on behalf of an end user.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use super::{Identity, Permission};
use crate::ids::{Principal, Tenant};

/// The tenant and end user that a request names.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Delegation {
    #[serde(skip_serializing_if = "Option::is_none")]
    pub tenant: Option<Tenant>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub user: Option<Principal>,
    /// The end user's groups.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub groups: BTreeSet<Principal>,
}

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum DelegationError {
    #[error("invalid `{0}`: {1}")]
    Invalid(&'static str, String),
    #[error(
        "missing permission `delegate`: to act for a tenant or an end user, use a token with the \
         role `delegate`"
    )]
    NotDelegate,
    #[error(
        "your token is not a member of `{0}`, so its end users cannot be; create it with \
         `--group {0}`"
    )]
    ForeignGroup(Principal),
}

impl Delegation {
    /// Parses the headers of a request or message. `groups` is separated by commas.
    pub fn parse(
        tenant: Option<&str>,
        user: Option<&str>,
        groups: Option<&str>,
    ) -> Result<Self, DelegationError> {
        let tenant = tenant.map(Tenant::new).transpose();
        let tenant = tenant.map_err(|error| DelegationError::Invalid("tenant", error.0))?;
        let user = user.map(|name| principal("user", "user:", name)).transpose()?;
        let groups = groups.into_iter().flat_map(|it| it.split(',')).map(str::trim);
        let groups = groups.filter(|it| !it.is_empty()).map(|it| principal("groups", "group:", it));
        let groups = groups.collect::<Result<BTreeSet<_>, _>>()?;
        if user.is_none() && !groups.is_empty() {
            return Err(DelegationError::Invalid("groups", "they require a `user`".to_owned()));
        }
        Ok(Self { tenant, user, groups })
    }

    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }
}

fn principal(field: &'static str, kind: &str, text: &str) -> Result<Principal, DelegationError> {
    Principal::new([kind, text.strip_prefix(kind).unwrap_or(text)].concat()).map_err(|_| {
        let form = "an ASCII letter or digit, then up to 119 letters, digits or `._@|+-`";
        let found = crate::text::excerpt(text);
        DelegationError::Invalid(field, format!("expected {form}, found `{found}`"))
    })
}

impl Identity {
    /// Applies a request's tenant and end user. An end user cannot be in a group that the back end
    /// is not in, so an approval that is meant for staff stays with them.
    pub fn delegated(mut self, to: &Delegation) -> Result<Self, DelegationError> {
        if !to.is_empty() && !self.has_permission(Permission::Delegate) {
            return Err(DelegationError::NotDelegate);
        }
        if let Some(group) = to.groups.iter().find(|group| !self.groups.contains(group)) {
            return Err(DelegationError::ForeignGroup(group.clone()));
        }
        if let Some(tenant) = &to.tenant {
            self.principal = self.principal.in_tenant(tenant);
        }
        if let Some(user) = &to.user {
            self.principal = self.principal.for_user(user);
            self.user_groups.clone_from(&to.groups);
        }
        Ok(self)
    }

    /// Returns the tenant and end user that it acts for.
    pub fn delegation(&self) -> Delegation {
        let groups = self.user_groups.clone();
        Delegation { tenant: self.tenant(), user: self.principal.user(), groups }
    }
}
