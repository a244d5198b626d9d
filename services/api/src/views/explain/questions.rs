//! Summarises a pending request for approval or input.

use standfast_protocol::questions::Question;

use crate::views::hold::short_digest;
use crate::views::text::{line, plain};

/// Characters of a text of the plan, or of an input, within a line.
const TEXT_CHARS_MAX: usize = 160;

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
    lines.extend(question.confirmed_effects_note().map(|note| format!("  already sent: {note}")));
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
