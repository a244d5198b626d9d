//! Principals that act in a tenant, or on behalf of an end user.
//!
//! ```text
//! user:u-17 via service:shop/acme
//! └───┬───┘     └───────┬───────┘
//!   person           account, in the tenant `acme`
//! ```
//!
//! Tasks and keys belong to the account, and approver rules apply to the person.

use compact_str::format_compact;

use super::{NameError, PARTITION_CHARS, Principal, TaskId, Tenant};

const VIA: &str = " via ";
const END_USER: &str = "end_user";

impl Principal {
    /// Returns the placeholder with which a request names the user for whom its task was started.
    /// It has no kind, so no caller can have it as a name.
    pub fn end_user() -> Self {
        Self(END_USER.into())
    }

    pub fn is_end_user(&self) -> bool {
        self.0 == END_USER
    }

    /// Parses user input that names who may answer a request, which may be `end_user`.
    pub fn from_approver_input(text: impl AsRef<str>) -> Result<Self, NameError> {
        match text.as_ref() {
            END_USER => Ok(Self::end_user()),
            text => Self::from_input(text),
        }
    }

    /// Parses user input that names an owner, which may end in `/TENANT`.
    pub fn from_owner_input(text: impl AsRef<str>) -> Result<Self, NameError> {
        match text.as_ref().split_once('/') {
            Some((name, tenant)) => Ok(Self::from_input(name)?.in_tenant(&Tenant::new(tenant)?)),
            None => Self::from_input(text),
        }
    }

    pub(super) fn from_stored(text: impl AsRef<str>) -> Result<Self, NameError> {
        let text = text.as_ref();
        Self::new(text).or_else(|error| match text.split_once(VIA) {
            Some((user, rest)) => Ok(Self::from_owner_input(rest)?.for_user(&Self::new(user)?)),
            None if text.contains('/') => Self::from_owner_input(text),
            None if text == END_USER => Ok(Self::end_user()),
            None => Err(error),
        })
    }

    pub fn tenant(&self) -> Option<Tenant> {
        self.0.split_once('/').map(|(_, tenant)| Tenant(tenant.into()))
    }

    /// Returns the end user on whose behalf it acts.
    pub fn user(&self) -> Option<Self> {
        self.0.split_once(' ').map(|(user, _)| Self(user.into()))
    }

    /// Returns the ID of its end user, without `user:`.
    pub fn user_id(&self) -> Option<String> {
        self.user().map(|it| it.as_str().replacen("user:", "", 1))
    }

    /// Returns it without its end user.
    pub fn account(&self) -> Self {
        Self(self.0.rsplit(' ').next().unwrap_or_default().into())
    }

    /// Returns the name by which plans refer to it: its end user, or else itself without a tenant.
    pub fn person(&self) -> Self {
        Self(self.0.split([' ', '/']).next().unwrap_or_default().into())
    }

    pub fn is_same_person(&self, other: &Self) -> bool {
        self.person() == other.person()
    }

    /// Returns true if it has a tenant or an end user.
    pub fn is_delegated(&self) -> bool {
        self.0.contains([' ', '/'])
    }

    /// Sets or replaces its tenant.
    #[must_use]
    pub fn in_tenant(&self, tenant: &Tenant) -> Self {
        Self(format_compact!("{}/{tenant}", self.0.split('/').next().unwrap_or_default()))
    }

    /// Places it in the tenant of `other`, unless it has its own.
    #[must_use]
    pub fn in_tenant_of(&self, other: &Self) -> Self {
        self.tenant().or(other.tenant()).map_or_else(|| self.clone(), |it| self.in_tenant(&it))
    }

    /// Sets or replaces its end user.
    #[must_use]
    pub fn for_user(&self, user: &Self) -> Self {
        Self(format_compact!("{}{VIA}{}", user.person(), self.account()))
    }
}

impl Tenant {
    /// Returns the ID under which its budget is stored.
    pub fn id(&self) -> TaskId {
        TaskId::keyed(&Principal::system(), &format!("tenant/{self}"))
    }

    /// Returns its own version of a limit or fairness key.
    pub fn scoped_key(&self, key: &str) -> String {
        format!("tenant:{self}/{key}")
    }
}

impl TaskId {
    /// Moves a new ID to the partition of its owner's tenant, so that one commit can change both
    /// the task and the tenant's budget.
    #[must_use]
    pub fn placed_for(mut self, owner: &Principal) -> Self {
        if let Some(tenant) = owner.tenant() {
            self.0.replace_range(..PARTITION_CHARS, &tenant.id().0[..PARTITION_CHARS]);
        }
        self
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_stored_principals_carry_an_end_user() {
        let text = "user:auth0|17 via service:shop/acme";
        let stored: Principal = serde_json::from_value(text.into()).unwrap();
        assert_eq!(stored.as_str(), text);
        assert_eq!(stored.person().as_str(), "user:auth0|17");
        assert_eq!(stored.account().as_str(), "service:shop/acme");
        assert_eq!(stored.account().person().as_str(), "service:shop");
        assert!(Principal::from_input(text).is_err() && Principal::from_owner_input(text).is_err());
    }

    #[test]
    fn an_idempotency_key_belongs_to_the_account_and_its_tenant() {
        let id = |text| TaskId::keyed(&Principal::from_stored(text).unwrap(), "k");
        assert_eq!(id("user:a via service:shop/acme"), id("service:shop/acme"));
        assert_ne!(id("service:shop/acme"), id("service:shop/globex"));
        assert_ne!(id("service:shop/acme"), id("service:shop"));
        assert_eq!(id("service:shop/acme").partition(), id("service:other/acme").partition());
    }
}
