//! Tests of event encoding and the hash chain.

use super::*;
use crate::ids::Principal;
use crate::time::Time;

fn log() -> Vec<Vec<u8>> {
    let mut hash = FIRST_HASH.to_owned();
    let mut encoded = Vec::new();
    for number in 0..4 {
        let (at, change) = (Time(7), Change::RootsOpened { chunk: 1 });
        let event = Event { sequence: number, at, actor: Principal::system(), change };
        let (bytes, next) = encode_event(&event, CommitId(number / 2), &hash);
        encoded.push(bytes);
        hash = next;
    }
    encoded
}

/// Returns the number of the first event that breaks the hash chain.
fn first_fault(log: &[Vec<u8>]) -> Option<u64> {
    let mut hash = FIRST_HASH.to_owned();
    for (number, bytes) in (0..).zip(log) {
        match verify_event(number, bytes, &hash) {
            Ok(next) => hash = next,
            Err(_) => return Some(number),
        }
    }
    None
}

#[test]
fn the_sequence_number_is_derived_from_the_position_in_the_log() {
    let log = log();
    let stored = decode_event(3, &log[3]).unwrap();
    assert_eq!((stored.event.sequence, stored.commit), (3, CommitId(1)));
    let text = String::from_utf8(log[3].clone()).unwrap();
    let head = format!("0000000000000001{}1 ", stored.hash);
    let json = r#"{"at":7,"actor":"service:standfast","type":"roots_opened","chunk":1}"#;
    assert_eq!(text, head + json);
}

#[test]
fn swapped_removed_or_duplicated_events_break_the_hash_chain() {
    let log = log();
    assert_eq!(first_fault(&log), None);
    // All four events have the same JSON, so only the hash chain distinguishes them.
    for (one, other) in [(0, 1), (1, 2), (0, 3)] {
        let mut swapped = log.clone();
        swapped.swap(one, other);
        assert_eq!(first_fault(&swapped), Some(one as u64));
    }
    for place in 0..3 {
        let mut shorter = log.clone();
        shorter.remove(place);
        assert_eq!(first_fault(&shorter), Some(place as u64));
    }
    for (number, bytes) in (0..).zip(&log) {
        for place in 0..log.len() {
            let mut longer = log.clone();
            longer.insert(place, bytes.clone());
            let fault = if place == number { place + 1 } else { place };
            assert_eq!(first_fault(&longer), Some(fault as u64), "{number} at {place}");
        }
    }
}

#[test]
fn an_event_with_a_newer_format_is_rejected() {
    let text = String::from_utf8(log().remove(0)).unwrap();
    let found = FORMAT + 1;
    let later = text.replacen("1 {", &format!("{found} {{"), 1);
    let error = decode_event(0, later.as_bytes()).unwrap_err();
    assert_eq!(error, DecodeError::Newer { field: "event 0".to_owned(), found });
}

#[test]
fn a_timers_resumed_event_has_format_2() {
    let change = Change::TimersResumed { left: 0 };
    let event = Event { sequence: 0, at: Time(7), actor: Principal::system(), change };
    let (bytes, hash) = encode_event(&event, CommitId(0), FIRST_HASH);
    assert!(String::from_utf8_lossy(&bytes).contains(&format!("{hash}2 {{")));
    assert_eq!(decode_event(0, &bytes).unwrap().event, event);
}
