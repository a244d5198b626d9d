//! Summarises a pending request for approval or input.

use serde_json::Value;
use standfast_protocol::questions::Question;

use crate::views::hold::short_digest;
use crate::views::text::{line, plain};

/// Characters of a text of the plan, or of an input, within a line.
const TEXT_CHARS_MAX: usize = 160;
/// Lines of evidence in a summary.
const EVIDENCE_SHOWN_MAX: usize = 8;

/// Summarises a request, ending with the command that shows it in full.
pub(super) fn lines(question: &Question) -> Vec<String> {
    let (asked, card) = (&question.asked, &question.asked.card);
    let mut lines = Vec::new();
    for (name, field) in [("action", "says"), ("scope", "scope"), ("uncertain", "uncertain")] {
        let text = card[field].as_str();
        lines.extend(text.map(|text| format!("  {name}: {}", line(text, TEXT_CHARS_MAX))));
    }
    let input = line(&asked.input.to_string(), TEXT_CHARS_MAX);
    let exactly = match question.reason.as_str() {
        "input" => format!("  requested input: {input}"),
        _ => format!("  will run: {} {input}", plain(&asked.handler)),
    };
    lines.push(exactly);
    // An approval also covers defaults and captured values, which the evidence lists.
    let evidence = card["evidence"].as_array().into_iter().flatten().filter_map(Value::as_str);
    let evidence = Vec::from_iter(evidence);
    let shown = evidence.iter().take(EVIDENCE_SHOWN_MAX);
    lines.extend(shown.map(|text| format!("  evidence: {}", line(text, TEXT_CHARS_MAX))));
    if let omitted @ 1.. = evidence.len().saturating_sub(EVIDENCE_SHOWN_MAX) {
        lines.push(format!("  evidence: and {omitted} more"));
    }
    lines.extend(question.confirmed_effects_note().map(|note| format!("  already sent: {note}")));
    lines.extend(question.related_effects_note().map(|note| format!("  possibly sent: {note}")));
    if question.quorum > 1 {
        let so_far = match question.approved_by.is_empty() {
            true => "nobody".to_owned(),
            false => plain(&question.approved_by.join(", ")),
        };
        lines.push(format!("  requires {} approvals; approved by {so_far}", question.quorum));
    }
    let digest = short_digest(&question.digest);
    lines.push(format!("  digest {digest}; full request: standfast inbox --json"));
    lines
}
