//! Validates the permissions of a new token.

use std::collections::BTreeSet;

use standfast_domain::ids::Principal;
use standfast_domain::plan::Fault;
use standfast_domain::rules::permissions::Role;
use standfast_domain::state::ceiling::Ceiling;
use standfast_domain::time::Span;

use super::GROUPS_MAX;

/// The identity and permissions of a new token.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TokenGrant {
    pub principal: Principal,
    /// Must not be empty.
    pub roles: BTreeSet<Role>,
    /// The groups that the token acts as, in addition to its principal.
    pub groups: BTreeSet<Principal>,
    /// The limits on what the principal can do with this token.
    pub ceiling: Ceiling,
    /// The token's lifetime. `None` means valid until revoked.
    pub expires: Option<Span>,
    /// The creator's description of the token's purpose.
    pub label: String,
}

impl TokenGrant {
    /// Creates a grant with one role and no expiry, groups or ceiling.
    pub fn new(principal: Principal, role: Role) -> Self {
        Self {
            principal,
            roles: BTreeSet::from([role]),
            groups: BTreeSet::new(),
            ceiling: Ceiling::default(),
            expires: None,
            label: String::new(),
        }
    }

    /// Returns the validation errors, each with the JSON pointer of its field.
    pub fn faults(&self) -> Vec<Fault> {
        let fault = |pointer: &str, message: String| Fault { pointer: pointer.to_owned(), message };
        let mut faults = Vec::new();
        let principal = &self.principal;
        if principal.is_group() {
            let message = format!("`{principal}` is a group; expected a user, service or worker");
            faults.push(fault("/principal", message));
        }
        if *principal == Principal::system() {
            let message = format!("`{principal}` is reserved for Standfast itself");
            faults.push(fault("/principal", message));
        }
        if self.roles.is_empty() {
            faults.push(fault("/roles", "expected at least one role, found none".to_owned()));
        }
        for other in self.groups.iter().filter(|group| !group.is_group()) {
            faults.push(fault("/groups", format!("expected `group:NAME`, found `{other}`")));
        }
        if self.groups.len() > GROUPS_MAX {
            let found = self.groups.len();
            faults.push(fault("/groups", format!("expected at most {GROUPS_MAX}, found {found}")));
        }
        if self.expires == Some(Span(0)) {
            faults.push(fault("/expires", "expected a duration greater than 0".to_owned()));
        }
        let of_ceiling = self.ceiling.faults().into_iter();
        faults.extend(
            of_ceiling
                .map(|found| Fault { pointer: format!("/ceiling{}", found.pointer), ..found }),
        );
        faults
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_invalid_grant_reports_the_invalid_field() {
        let who = |text: &str| Principal::new(text).unwrap();
        let good = TokenGrant::new(who("user:ana"), Role::Publisher);
        assert_eq!(good.faults(), []);
        let place =
            |grant: TokenGrant| grant.faults().into_iter().map(|f| f.pointer).collect::<Vec<_>>();
        for (grant, expected) in [
            (TokenGrant::new(who("group:g"), Role::Admin), "/principal"),
            (TokenGrant::new(Principal::system(), Role::Worker), "/principal"),
            (TokenGrant { roles: BTreeSet::new(), ..good.clone() }, "/roles"),
            (TokenGrant { groups: [who("user:ben")].into(), ..good.clone() }, "/groups"),
            (TokenGrant { expires: Some(Span(0)), ..good.clone() }, "/expires"),
        ] {
            assert_eq!(place(grant), [expected]);
        }
    }
}
