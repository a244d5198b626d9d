//! Shows a request for approval or input as a card.

use serde_json::Value;
use standfast_protocol::questions::Question;
use standfast_protocol::workspaces::WorkspaceDiff;

use super::quantities::when;
use crate::output::{OutputStyle, Tone};
use crate::text;

/// The lines of one diff that an approval request shows.
const DIFF_LINES_MAX: usize = 200;
/// Width of a row's label.
const NAME_WIDTH: usize = 14;
/// Hex digits of a digest to show; enough for `--digest`.
const DIGEST_CHARS: usize = 16;

/// Formats a request. The input that would run is never truncated.
pub fn lines(question: &Question, look: &OutputStyle) -> Vec<String> {
    lines_with_input(question, None, look)
}

/// Formats a request, with the input that an approver wants to run instead, if any.
pub fn lines_with_input(
    question: &Question,
    new_input: Option<&Value>,
    look: &OutputStyle,
) -> Vec<String> {
    let (asked, card) = (&question.asked, &question.asked.card);
    let class = asked.effect.as_ref().map_or("", |effect| effect["class"].as_str().unwrap_or(""));
    let class =
        if class.is_empty() { String::new() } else { format!(" · {}", text::plain(class)) };
    let verb = if question.reason == "input" { "Input" } else { "Approval" };
    let head = format!("┌ {verb}  {}{class}", text::plain(&question.step));
    let mut rows = vec![
        ("Summary", stated(&card["says"])),
        ("Scope", stated(&card["scope"])),
        ("Evidence", evidence(&card["evidence"])),
        ("Unknowns", stated(&card["uncertain"])),
        ("Consequences", consequences(&card["consequences"])),
    ];
    if let Some(effect) = &asked.effect {
        rows.insert(1, ("Target", stated(&effect["target"])));
        rows.push((
            "Undo",
            match &question.undo {
                Some(handler) => format!("`{}`, with cancel --mode undo", text::plain(handler)),
                None => "not available".to_owned(),
            },
        ));
    }
    if let Some(who) = card["modified_by"].as_str() {
        let changed =
            format!("{} changed the input after this summary was written", text::plain(who));
        rows.push(("Note", changed));
    }
    rows.push(("Re-requested", stated(&card["reason"])));
    rows.extend(question.confirmed_effects_note().map(|note| ("Already sent", text::plain(&note))));
    rows.extend(question.related_effects_note().map(|note| ("Possibly sent", text::plain(&note))));
    for (name, digest) in card["artifacts"].as_object().into_iter().flatten() {
        rows.push(("Artifact", format!("{} {:.12}", text::plain(name), stated(digest))));
    }
    rows.extend(new_input.map(|_| ("Old input", text::plain(&asked.input.to_string()))));
    let input = text::plain(&new_input.unwrap_or(&asked.input).to_string());
    rows.push(match question.reason.as_str() {
        "input" => ("Answer", input),
        _ => ("Will run", format!("{} {input}", text::plain(&asked.handler))),
    });
    rows.push(("Digest", short_digest(question).to_owned()));
    if question.quorum > 1 {
        let so_far = match question.approved_by.is_empty() {
            true => "none".to_owned(),
            false => text::plain(&question.approved_by.join(", ")),
        };
        rows.push(("Requires", format!("{} approvals; received: {so_far}", question.quorum)));
    }
    if let (Some(at), Some(then)) = (&question.expires_at, &question.on_expiry) {
        rows.push(("Expires", format!("{}, then: {}", when(at, look), text::plain(then))));
    }
    let mut lines = vec![look.paint(Tone::Warning, &head)];
    for (name, value) in rows.into_iter().filter(|(_, value)| !value.is_empty()) {
        let line = format!("│ {name:NAME_WIDTH$}{value}");
        let wrapped = text::wrap(&line, look.width, 2 + NAME_WIDTH).into_iter().enumerate();
        lines.extend(wrapped.map(|(at, part)| match at {
            0 => part,
            _ => format!("│{}", part.strip_prefix(' ').unwrap_or(&part)),
        }));
    }
    if question.has_earlier_changes {
        let task = &question.task;
        lines.push(format!("├ Earlier changes are not shown; see `standfast artifacts {task}`"));
    }
    lines.extend(question.diffs.iter().flat_map(|diff| diff_lines(&question.task, diff)));
    lines
}

/// Formats the beginning of a step's diff.
fn diff_lines(task: &str, WorkspaceDiff { step, diff, .. }: &WorkspaceDiff) -> Vec<String> {
    let mut lines = vec![format!("├ Changes by {}", text::plain(step))];
    let shown = diff.lines().take(DIFF_LINES_MAX).map(|line| line.replace('\t', "    "));
    lines.extend(shown.map(|line| format!("│ {}", text::plain(&line))));
    if let omitted @ 1.. = diff.lines().count().saturating_sub(DIFF_LINES_MAX) {
        lines.push(format!(
            "│ … {omitted} more lines; download them with `standfast artifacts {task}`"
        ));
    }
    lines
}

/// Returns the digest prefix to show.
pub fn short_digest(question: &Question) -> &str {
    question.digest.get(..DIGEST_CHARS).unwrap_or(&question.digest)
}

fn stated(value: &Value) -> String {
    value.as_str().map(text::plain).unwrap_or_default()
}

fn evidence(value: &Value) -> String {
    let each = value.as_array().map(Vec::as_slice).unwrap_or_default().iter().map(stated);
    each.collect::<Vec<_>>().join(" · ")
}

fn consequences(value: &Value) -> String {
    let part = |name| Some(format!("{name}: {}", text::plain(value[name].as_str()?)));
    ["money", "data", "reputation"].into_iter().filter_map(part).collect::<Vec<_>>().join(" · ")
}

#[cfg(test)]
mod tests {
    use serde_json::json;
    use standfast_protocol::questions::Asked;

    use super::*;
    use crate::output::samples::terminal;

    fn question() -> Question {
        Question {
            for_caller: true,
            build: None,
            task: "t07-4k9v2mq8r5x1c".to_owned(),
            step: "publish".to_owned(),
            reason: "approval".to_owned(),
            digest: "9f31c2aa".repeat(8),
            asked: Asked {
                handler: "exec".to_owned(),
                input: json!({ "command": ["cp", "notes.md", "published/\u{1b}[2J"] }),
                effect: Some(json!({ "class": "irreversible", "target": "published/" })),
                card: json!({ "says": "Publish the notes", "consequences": { "data": "none" } }),
            },
            by: vec!["group:maintainers".to_owned()],
            quorum: 2,
            approved_by: vec!["user:ana".to_owned()],
            owner: true,
            undo: Some("exec".to_owned()),
            confirmed_effects: Vec::new(),
            related_effects: Vec::new(),
            diffs: Vec::new(),
            has_earlier_changes: false,
            unattended: false,
            since: "2026-11-29T14:14:00.000Z".to_owned(),
            expires_at: Some("2026-11-30T14:14:00.000Z".to_owned()),
            on_expiry: Some("fail".to_owned()),
        }
    }

    #[test]
    fn a_card_omits_unstated_lines() {
        let question = question();
        insta::assert_snapshot!(lines(&question, &terminal(78)).join("\n"));
    }

    #[test]
    fn a_card_mentions_a_confirmed_effect() {
        let question = Question { confirmed_effects: vec!["t/pay/main/1".into()], ..question() };
        let card = lines(&question, &terminal(100)).join("\n");
        assert!(card.contains("Already sent  t/pay/main/1. Approving does not repeat"), "{card}");
    }

    #[test]
    fn a_card_warns_of_a_related_effect() {
        let question = Question { related_effects: vec!["t/pay/main/1".into()], ..question() };
        let card = lines(&question, &terminal(100)).join("\n");
        assert!(card.contains("Possibly sent t/pay/main/1. An earlier call may have"), "{card}");
    }

    #[test]
    fn a_modified_request_shows_the_new_input() {
        let card =
            lines_with_input(&question(), Some(&json!({"cents": 3})), &terminal(100)).join("\n");
        assert!(card.contains(r#"Will run      exec {"cents":3}"#), "{card}");
        assert!(card.contains(r#"Old input     {"command":"#), "{card}");
    }
}
