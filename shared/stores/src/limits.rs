//! What a caller may ask in one call. A breach is a bug of the caller, found by its first test,
//! so it panics with a sentence rather than become an error that someone would retry.

use std::collections::BTreeSet;

use standfast_domain::commit::{Commit, CommitId};
use standfast_ports::{BATCH_MAX, IndexRange, LoadRequest, MARKERS_MAX};

/// Checks sizes, that no record is written twice, and that each event starts with the id.
pub(crate) fn check_commits(commits: &[Commit]) {
    for commit in commits {
        check_size("guards per commit", commit.guards.len().saturating_sub(MARKERS_MAX));
        check_size("records written per commit", commit.writes.len());
        check_size("events per commit", commit.events.len());
        check_size("index changes per commit", commit.indexes.len());
        check_size("records returned per commit", commit.returns.len());
        assert!(
            commit.events.iter().all(|event| starts_with(event, commit.id)),
            "each event of commit {} must start with the commit ID",
            commit.id
        );
        assert!(
            i64::try_from(commit.first_event).is_ok(),
            "event numbers in commit {} must be below 2^63",
            commit.id
        );
        assert!(
            distinct(commit.writes.iter().map(|(field, _)| field.as_str())),
            "commit {} must write each record only once",
            commit.id
        );
    }
}

/// Checks the sizes of loads.
pub(crate) fn check_loads(loads: &[LoadRequest]) {
    for load in loads {
        check_size("records read per scope", load.fields.len().saturating_sub(MARKERS_MAX));
    }
}

/// Checks the sizes of pages.
pub(crate) fn check_ranges(ranges: &[IndexRange]) {
    for range in ranges {
        check_size("members per index page", range.limit);
    }
}

/// Checks one size.
pub(crate) fn check_size(what: &str, number: usize) {
    assert!(number <= BATCH_MAX, "expected at most {BATCH_MAX} {what}, found {number}");
}

/// Compares the id's text form with the start of an event.
pub(crate) fn starts_with(event: &[u8], id: CommitId) -> bool {
    CommitId::parse_prefix(event).is_some_and(|(found, _)| found == id)
}

/// Up to eight names are compared in pairs: commits are small, and this allocates nothing.
fn distinct<'a>(names: impl ExactSizeIterator<Item = &'a str> + Clone) -> bool {
    if names.len() > 8 {
        let mut seen = BTreeSet::new();
        return names.into_iter().all(|name| seen.insert(name));
    }
    names.clone().enumerate().all(|(at, name)| names.clone().take(at).all(|other| other != name))
}

#[cfg(test)]
mod tests {
    use standfast_domain::commit::Scope;

    use super::*;

    fn commit(fields: &[&str], events: &[&str]) -> Commit {
        let commit = Commit::new(CommitId(7), Scope::Installation);
        let events = events.iter().map(|event| event.as_bytes().to_vec()).collect();
        let commit = Commit { events, ..commit };
        fields.iter().fold(commit, |commit, field| commit.remove(*field))
    }

    #[test]
    fn a_sound_commit_passes() {
        check_commits(&[commit(&["a", "b"], &["0000000000000007{}"])]);
    }

    #[test]
    #[should_panic(expected = "each record only once")]
    fn a_record_written_twice_is_a_bug() {
        check_commits(&[commit(&["a", "b", "a"], &[])]);
    }

    #[test]
    #[should_panic(expected = "start with the commit ID")]
    fn an_event_of_another_commit_is_a_bug() {
        check_commits(&[commit(&[], &["0000000000000008{}"])]);
    }

    #[test]
    #[should_panic(expected = "found 501")]
    fn too_many_events_are_a_bug() {
        check_commits(&[commit(&[], &["0000000000000007"; BATCH_MAX + 1])]);
    }

    #[test]
    fn many_names_are_compared_too() {
        let names: Vec<String> = (0..20).map(|number| number.to_string()).collect();
        assert!(distinct(names.iter().map(String::as_str)));
        let twice: Vec<&str> = names.iter().chain(&names[3..4]).map(String::as_str).collect();
        assert!(!distinct(twice.iter().copied()));
    }
}
