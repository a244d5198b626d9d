//! Tests of event encoding and the hash chain.

use super::*;
use crate::ids::Principal;
use crate::state::event::Change;
use crate::state::format::{FORMAT, NewerFormat};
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
    let head = format!("0000000000000001{}{FORMAT} ", stored.hash);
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

fn with_format(event: &[u8], format: u32) -> Vec<u8> {
    let text = str::from_utf8(event).unwrap();
    text.replacen(&format!("{FORMAT} {{"), &format!("{format} {{"), 1).into_bytes()
}

#[test]
fn a_log_may_mix_formats() {
    let mixed = Vec::from_iter(log().iter().zip([1, 9, 25, 26]).map(|(it, n)| with_format(it, n)));
    assert_ne!(mixed, log());
    assert_eq!(first_fault(&mixed), None);
    assert_eq!(decode_event(0, &mixed[0]), decode_event(0, &log()[0]));
}

#[test]
fn an_event_with_a_newer_format_is_rejected() {
    let error = decode_event(0, &with_format(&log()[0], FORMAT + 1)).unwrap_err();
    let found = NewerFormat(FORMAT + 1);
    assert_eq!(error, DecodeError::Newer { field: "event 0".to_owned(), found });
}
