//! All records of one task, read back from the bytes that are stored.

use std::collections::{BTreeMap, BTreeSet};

use standfast_domain::commit::{IndexScope, Scope};
use standfast_domain::ids::{StepId, TaskId};
use standfast_domain::state::index;
use standfast_domain::state::invariants::{self, Records};
use standfast_domain::state::ledger::HELD_ENTRIES;
use standfast_domain::state::record::{Header, Key, Record};
use standfast_stores::memory::MemoryStoreContents;

use crate::guarantees::journal::{items, parse, text};

/// Reads a field's name.
pub fn key_of(field: &str) -> Option<Key> {
    let mut parts = field.splitn(4, '/');
    let (first, second) = (parts.next()?, parts.next());
    let (third, fourth) = (parts.next(), parts.next());
    let step = || StepId::new(second?).ok();
    let number = |text: Option<&str>| text?.parse::<u32>().ok();
    Some(match first {
        "header" => Key::Header,
        "gate" => Key::Gate,
        "ahead" => Key::Prewrite,
        "meta" => Key::Meta,
        "owner" => Key::Owner,
        "listing" => Key::Listing,
        "card" => Key::Description(step()?, number(third)?),
        "modified" => Key::ModifiedInput(step()?, number(third)?),
        "signals" => Key::Signals,
        "signal" => Key::Signal(number(second)?),
        "order" => Key::Order(number(second)?),
        "roots" => Key::Roots(number(second)?),
        "revision" => Key::Revision(number(second)?),
        "superseded" => Key::Superseded(number(second)?),
        "rewound" => Key::Rewound(number(second)?),
        "inherited-effects" => Key::InheritedEffects,
        "failure" => Key::Failure(number(second)?),
        "result" => Key::Result(number(second)?),
        "def" => Key::Definition(step()?),
        "needs" => Key::Needs(step()?, number(third)?),
        "deps" => Key::Dependents(step()?, number(third)?),
        "step" => Key::Step(step()?),
        "claim" => Key::Claim(step()?),
        "with" => Key::Resolution(step()?, number(third)?),
        "out" => Key::Output(step()?, number(third)?),
        "files" => Key::Artifacts(step()?),
        "log" => Key::Log(step()?, number(third)?),
        "check" => Key::Check(step()?, number(third)?),
        "effects" => Key::Effects(step()?),
        "request" => Key::Request(step()?, third?.to_owned(), number(fourth)?),
        "receipt" => Key::Receipt(step()?, third?.to_owned(), number(fourth)?),
        "landing" => Key::Confirmation(number(second)?),
        "suspended" => Key::SuspendedTimer(number(second)?),
        "outgoing" => Key::Outgoing(second?.to_owned()),
        "delivery" => Key::Delivery(second?.to_owned()),
        "put" => Key::ArtifactUpload(step()?, number(third)?, fourth?.to_owned()),
        "puts" => Key::UploadTotals(step()?, number(third)?),
        "children" => Key::Children(step()?, number(third)?),
        "inherited" => Key::Inherited(step()?),
        "forks" => Key::Forks,
        "notice" => Key::Notice,
        "lease" => Key::Lease,
        _ => return None,
    })
}

/// Reads all records of a task; what cannot be read is a fault.
pub fn records(contents: &MemoryStoreContents, task: &TaskId, faults: &mut Vec<String>) -> Records {
    let mut records = Records::new();
    for (field, stored) in contents.records.get(&Scope::Task(task.clone())).into_iter().flatten() {
        let Some(key) = key_of(field) else {
            faults.push(format!("{task} has a record `{field}` that nobody knows"));
            continue;
        };
        match Record::decode(&key, &stored.bytes) {
            Ok(record) => drop(records.insert(key, record)),
            Err(error) => faults.push(format!("record `{field}` of {task}: {error}")),
        }
    }
    records
}

/// Gives the header among records.
pub fn header(records: &Records) -> Option<&Header> {
    match records.get(&Key::Header) {
        Some(Record::Header(header)) => Some(header),
        _ => None,
    }
}

/// Says what the domain's own invariants have against the records.
pub fn invariant_faults(task: &TaskId, records: &Records) -> Vec<String> {
    invariants::violations(records).into_iter().map(|fault| format!("{task}: {fault}")).collect()
}

/// Compares the entries of all partitions with those that ended tasks may leave: where a list
/// finds them, and when they are removed.
pub fn index_faults(
    contents: &MemoryStoreContents,
    tasks: &BTreeMap<TaskId, Records>,
) -> Vec<String> {
    let mut wanted: BTreeSet<(IndexScope, String, String)> = BTreeSet::new();
    for (task, records) in tasks {
        for key in [Key::Header, Key::Meta, Key::Listing, Key::Owner] {
            let Some(record) = records.get(&key) else { continue };
            let index_scope = IndexScope::Partition(task.partition());
            let entries = index::entries(task, &key, record);
            wanted.extend(entries.into_iter().map(|(index, member)| (index_scope, index, member)));
        }
    }
    wanted.extend(held_entries(contents));
    let mut found = BTreeSet::new();
    for (index_scope, indexes) in &contents.indexes {
        if *index_scope == IndexScope::Installation {
            continue;
        }
        for (index, members) in indexes {
            found
                .extend(members.iter().map(|member| (*index_scope, index.clone(), member.clone())));
        }
    }
    let left = found.difference(&wanted).map(|(_, i, m)| format!("left in index `{i}`: {m}"));
    let gone = wanted.difference(&found).map(|(_, i, m)| format!("missing in index `{i}`: {m}"));
    left.chain(gone).collect()
}

/// Returns true for the scope of a job's ledger, which is no task.
pub fn is_ledger(contents: &MemoryStoreContents, scope: &TaskId) -> bool {
    let mut fields = contents.records.get(&Scope::Task(scope.clone())).into_iter().flatten();
    fields.all(|(field, _)| field.starts_with("ledger/"))
}

/// Returns the index members by which each holder of a ledger entry releases it.
fn held_entries(contents: &MemoryStoreContents) -> Vec<(IndexScope, String, String)> {
    let mut members = Vec::new();
    for (scope, records) in &contents.records {
        let Scope::Task(ledger) = scope else { continue };
        for (field, stored) in records {
            let Some(id) = field.strip_prefix("ledger/entry/") else { continue };
            members.extend(items(&parse(&stored.bytes)["entry"]["holders"]).map(|holder| {
                let member = [text(&holder["task"]), ledger.as_str(), id].join(index::SEPARATOR);
                (IndexScope::Partition(ledger.partition()), HELD_ENTRIES.to_owned(), member)
            }));
        }
    }
    members
}

/// True if nothing but ended tasks, and what removes them, stands in the indexes.
pub fn has_only_ended_tasks(contents: &MemoryStoreContents) -> bool {
    let kind = |member: &String| index::TimerEntry::parse(member).map(|entry| entry.kind);
    let removal =
        |member: &String| matches!(kind(member), Some(standfast_domain::rules::TimerKind::Remove));
    contents
        .indexes
        .iter()
        .filter(|(index_scope, _)| **index_scope != IndexScope::Installation)
        .all(|(_, indexes)| {
            indexes.iter().all(|(index, members)| match index.as_str() {
                index::TIMERS => members.iter().all(removal),
                index::WORK | index::CLAIMS | index::CHILDREN | index::INBOX => false,
                name => {
                    let ended = ["state:cancelled", "state:completed", "state:failed"];
                    !name.starts_with("ready:")
                        && (!name.starts_with("state:") || ended.contains(&name))
                }
            })
        })
}
