//! Table and property tests of permissions.

use std::collections::BTreeMap;

use proptest::prelude::*;
use serde_json::Value;

use super::*;
use crate::ids::TaskKind;
use crate::time::{Span, Time};

fn who(text: &str) -> Principal {
    Principal::new(text).unwrap()
}

fn meta() -> Meta {
    Meta {
        kind: TaskKind::new("k").unwrap(),
        goal: String::new(),
        large_start_sha256: None,
        input: Value::Null,
        owner: who("user:owner"),
        submitted_by: who("user:submitter"),
        viewers: vec![who("user:viewer"), who("group:viewers")],
        senders: Vec::new(),
        operators: vec![who("user:operator"), who("group:operators")],
        approvers: vec![who("user:approver"), who("group:approvers")],
        ceiling: Ceiling::default(),
        lease: Default::default(),
        approve: Default::default(),
        labels: BTreeMap::new(),
        parent: None,
        idempotency_key: None,
        body_sha256: None,
        created_at: Time(0),
        plan_dir: None,
        complete_when: None,
        output: None,
        wait_for_handlers: false,
        flow: Default::default(),
        inherited_results: 0,
        artifacts: Vec::new(),
        deadline: None,
        retention: Span(0),
        finally: Vec::new(),
        traceparent: None,
        forked_from: None,
        workspace: None,
    }
}

fn identity(principal: &str, roles: &[Role], groups: &[&str]) -> Identity {
    let named = groups.iter().map(|group| who(group)).collect();
    Identity {
        roles: roles.iter().copied().collect(),
        groups: Groups::Named(named),
        ..Identity::new(who(principal), Role::Worker)
    }
}

fn rights(of: &Identity) -> String {
    let meta = meta();
    let people = TaskPrincipals::of(&meta.owner, &meta);
    let names = Permission::ALL.into_iter().filter(|right| of.has_task_permission(*right, &people));
    names.map(Permission::as_str).collect::<Vec<_>>().join(" ")
}

#[test]
fn task_permissions_follow_the_table() {
    use Role::{Admin, Participant, Publisher, Worker};
    for (principal, role, groups, expected) in [
        ("user:owner", Publisher, vec![], "view answer operate stop hand_over"),
        ("user:owner", Participant, vec![], "view answer operate stop hand_over"),
        ("user:operator", Publisher, vec![], "view answer operate stop"),
        ("user:approver", Publisher, vec![], "view"),
        ("user:viewer", Publisher, vec![], "view"),
        ("user:submitter", Publisher, vec![], "view"),
        ("user:x", Participant, vec!["group:operators"], "view answer operate stop"),
        ("user:x", Participant, vec!["group:approvers"], "view"),
        ("user:x", Participant, vec!["group:viewers"], "view"),
        ("user:x", Participant, vec!["group:others"], ""),
        ("user:x", Publisher, vec![], ""),
        ("user:x", Admin, vec![], "view answer operate stop hand_over"),
        ("user:owner", Worker, vec![], ""),
        ("user:x", Worker, vec!["group:operators"], ""),
    ] {
        let of_task = rights(&identity(principal, &[role], &groups));
        let own: Vec<&str> = of_task
            .split(' ')
            .filter(|right| !["submit", "list", "work", "administer", "repair"].contains(right))
            .filter(|right| !["delegate", "reveal"].contains(right))
            .collect();
        assert_eq!(own.join(" "), expected, "{principal} {role} {groups:?}");
    }
}

#[test]
fn roles_grant_installation_permissions() {
    for (role, expected) in [
        (Role::Admin, "submit list work administer repair delegate reveal"),
        (Role::Publisher, "submit list"),
        (Role::Participant, "list"),
        (Role::Worker, "work"),
    ] {
        let of = identity("user:x", &[role], &[]);
        let all = Permission::ALL
            .into_iter()
            .filter(|right| right.task_roles().is_empty() && of.has_permission(*right));
        assert_eq!(all.map(Permission::as_str).collect::<Vec<_>>().join(" "), expected, "{role}");
    }
}

#[test]
fn the_local_user_matches_every_group_but_no_other_user() {
    let local = Identity::local();
    assert!(local.matches(&who("group:anything")) && local.matches(&Principal::local()));
    assert!(!local.matches(&who("user:ana")));
}

#[test]
fn assigning_another_owner_requires_an_admin_or_a_ceiling() {
    let publisher = identity("user:me", &[Role::Publisher], &["group:mine"]);
    for (owner, may) in
        [("user:me", true), ("group:mine", true), ("user:other", false), ("group:other", false)]
    {
        assert_eq!(publisher.can_assign_owner(&who(owner)), may, "{owner}");
        assert!(publisher.can_hand_over_to(&who(owner)), "any new owner is allowed");
    }
    assert!(identity("user:me", &[Role::Admin], &[]).can_assign_owner(&who("user:other")));
    let owners = Some([crate::state::ceiling::PrincipalPattern::new("user:boss").unwrap()].into());
    let bound = Ceiling { owners, ..Ceiling::default() };
    let bound = Identity { ceiling: Arc::new(bound), ..publisher };
    for (owner, may) in [("user:boss", true), ("user:me", true), ("user:other", false)] {
        assert_eq!(
            (bound.can_assign_owner(&who(owner)), bound.can_hand_over_to(&who(owner))),
            (may, may)
        );
    }
}

/// The table in docs/reference/http-api.md must match the code.
#[test]
fn the_documented_table_matches_the_code() {
    let docs = include_str!("../../../../../docs/reference/http-api.md");
    let of_tasks = Permission::ALL.into_iter().filter(|right| !right.task_roles().is_empty());
    for right in of_tasks {
        let cell = |yes: bool| if yes { "yes" } else { "no" };
        let mut row = format!("| `{right}` |");
        for part in TaskRole::ALL {
            row.push_str(&format!(" {} |", cell(right.task_roles().contains(&part))));
        }
        assert!(docs.contains(&row), "docs/reference/http-api.md lacks `{row}`");
    }
}

fn roles() -> impl Strategy<Value = BTreeSet<Role>> {
    proptest::collection::btree_set(proptest::sample::select(&Role::ALL[..]), 0..=4)
}

fn names() -> impl Strategy<Value = Principal> {
    let all = ["user:a", "user:b", "group:g", "group:h", "user:owner", "user:viewer"];
    proptest::sample::select(all.map(who).to_vec())
}

fn groups() -> impl Strategy<Value = BTreeSet<Principal>> {
    let all = ["group:g", "group:h", "group:operators"].map(who).to_vec();
    proptest::collection::btree_set(proptest::sample::select(all), 0..=3)
}

fn people() -> impl Strategy<Value = Meta> {
    let some = || proptest::collection::vec(names(), 0..3);
    (names(), names(), some(), some(), some()).prop_map(
        |(owner, submitted_by, operators, approvers, viewers)| Meta {
            owner,
            submitted_by,
            operators,
            approvers,
            viewers,
            ..meta()
        },
    )
}

proptest! {
    /// Adding token roles, groups or task roles never removes a permission.
    #[test]
    fn permissions_are_monotonic(
        (few, more, g, h) in (roles(), roles(), groups(), groups()),
        (me, meta, named) in (names(), people(), names()),
    ) {
        let of = |roles: &BTreeSet<Role>, groups: &BTreeSet<Principal>| Identity {
            roles: roles.clone(),
            groups: Groups::Named(groups.clone()),
            ..Identity::new(me.clone(), Role::Worker)
        };
        let (both, all) = (few.union(&more).copied().collect(), g.union(&h).cloned().collect());
        let mut wider = meta.clone();
        wider.operators.push(named.clone());
        wider.approvers.push(named.clone());
        wider.viewers.push(named);
        for right in Permission::ALL {
            if of(&few, &g).has_task_permission(right, &TaskPrincipals::of(&meta.owner, &meta)) {
                let people = TaskPrincipals::of(&wider.owner, &wider);
                prop_assert!(of(&both, &all).has_task_permission(right, &people));
            }
        }
    }

    #[test]
    fn every_task_permission_implies_view(
        (roles, groups, me, meta) in (roles(), groups(), names(), people()),
    ) {
        let of = Identity {
            roles,
            groups: Groups::Named(groups),
            ..Identity::new(me, Role::Worker)
        };
        let people = TaskPrincipals::of(&meta.owner, &meta);
        let on_tasks = Permission::ALL.into_iter().filter(|right| !right.task_roles().is_empty());
        for right in on_tasks {
            let views = of.has_task_permission(Permission::View, &people);
            prop_assert!(views || !of.has_task_permission(right, &people));
        }
    }
}
