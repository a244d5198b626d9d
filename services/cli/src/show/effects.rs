//! Side effects, with their outcomes and the commands that resolve them.

use standfast_protocol::explain::TasksBelow;
use standfast_protocol::task_effects::{EffectState, EffectView, PayloadView};

use super::quantities::{bytes, count, when_both};
use crate::output::{OutputStyle, Tone};
use crate::text;

/// Indentation of the detail lines.
const INDENT: usize = 4;
/// Width of a detail's label.
const NAME_WIDTH: usize = 9;
/// Width of a request or receipt; `--json` has the full value.
const VALUE_WIDTH_MAX: usize = 160;

/// Formats side effects, uncertain ones first. `place` is appended to suggested commands.
pub fn lines(effects: &[EffectView], place: &str, look: &OutputStyle) -> Vec<String> {
    if effects.is_empty() {
        return vec!["no side effects in this task".to_owned()];
    }
    let uncertain = |effect: &&EffectView| effect.standing == EffectState::Uncertain;
    let first = effects.iter().filter(uncertain);
    let rest = effects.iter().filter(|effect| !uncertain(effect));
    first.chain(rest).flat_map(|effect| block(effect, place, look)).collect()
}

/// Summarizes the side effects of child tasks, which are not listed with their parent's.
pub fn children_line(task: &str, children: &TasksBelow, place: &str) -> String {
    format!(
        "{} in {}; to list child tasks: standfast children {task}{place}",
        count(children.landed + children.unresolved, "side effect"),
        count(children.tasks, "child task")
    )
}

fn block(effect: &EffectView, place: &str, look: &OutputStyle) -> Vec<String> {
    let plain = text::plain;
    let (mark, tone, state) = match effect.standing {
        EffectState::Uncertain => ('?', Tone::Warning, "uncertain"),
        EffectState::InFlight => ('▸', Tone::Strong, "in flight"),
        EffectState::Landed => ('✓', Tone::Good, "happened"),
        EffectState::NotLanded => ('-', Tone::Dim, "did not happen"),
    };
    let how = effect.how.as_deref().map(|how| format!(" ({})", plain(how))).unwrap_or_default();
    let undone = effect.undone_at.as_deref();
    let undone = undone.map(|at| format!(" · undone {}", when_both(at, look))).unwrap_or_default();
    let head = format!(
        "{mark} {}/{} · {} · {state}{how} · {}{undone}",
        plain(&effect.step),
        plain(&effect.name),
        plain(&effect.class),
        when_both(&effect.since, look)
    );
    let mut intended = format!(
        "{} by worker {} (attempt {})",
        when_both(&effect.intended_at, look),
        plain(&effect.worker),
        effect.attempt,
    );
    if effect.send_before != effect.intended_at {
        intended += &format!(", to be sent before {}", when_both(&effect.send_before, look));
    }
    let open = matches!(effect.standing, EffectState::InFlight | EffectState::Uncertain);
    let settled = open
        .then(|| format!("not checked or resent before {}", when_both(&effect.settled_by, look)));
    let parts = [
        ("summary", effect.says.as_deref().map(plain)),
        ("target", effect.target.as_deref().map(plain)),
        ("key", Some(plain(&effect.key))),
        ("recorded", Some(intended)),
        ("retry", settled),
        ("request", effect.request.as_ref().map(|request| exchange(request, look))),
        ("receipt", effect.receipt.as_ref().map(|receipt| exchange(receipt, look))),
    ];
    let mut lines = vec![look.paint(tone, &text::fit(&head, look.width))];
    let known = parts.into_iter().filter_map(|(name, value)| Some((name, value?)));
    lines.extend(known.flat_map(|(name, value)| {
        let line = format!("{:INDENT$}{}{value}", "", text::pad(name, NAME_WIDTH));
        text::wrap(&line, look.width, INDENT + NAME_WIDTH)
    }));
    let command = |command: &str| format!("{}{place}", plain(command));
    let answers = &effect.answers;
    let wide = answers.iter().map(|answer| text::width(&command(&answer.command))).max();
    lines.extend(answers.iter().map(|answer| {
        let padded = text::pad(&command(&answer.command), wide.unwrap_or_default());
        format!("    {padded}   {}", plain(&answer.effect)).trim_end().to_owned()
    }));
    lines
}

/// Shows a request or receipt in a line.
fn exchange(exchange: &PayloadView, look: &OutputStyle) -> String {
    let room = look.width.saturating_sub(INDENT + NAME_WIDTH).min(VALUE_WIDTH_MAX);
    match (&exchange.value, &exchange.blob) {
        (Some(value), _) => text::fit(&text::plain(&value.to_string()), room),
        (None, Some(blob)) => {
            format!("{}, sha256 {}", bytes(blob.bytes), text::plain(&blob.sha256))
        }
        (None, None) => "null".to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::output::samples::{pipe, terminal};
    use crate::show::samples;

    #[test]
    fn the_uncertain_ones_come_first_with_their_commands() {
        let effects = [
            samples::effect("reserve", EffectState::Landed),
            samples::effect("mail", EffectState::NotLanded),
            samples::effect("pay", EffectState::Uncertain),
            samples::effect("log", EffectState::InFlight),
        ];
        insta::assert_snapshot!(lines(&effects, " --data /srv/x", &pipe()).join("\n"));
        let narrow = lines(&effects, "", &terminal(80));
        let prose = narrow.iter().filter(|line| !line.contains("standfast "));
        assert!(prose.clone().all(|line| text::width(line) <= 80), "{narrow:#?}");
        insta::assert_snapshot!(narrow.join("\n"));
    }

    #[test]
    fn an_empty_list_prints_a_message() {
        assert_eq!(lines(&[], "", &terminal(80)).len(), 1);
    }

    #[test]
    fn escape_codes_are_sanitized() {
        let mut effect = samples::effect("pay", EffectState::Landed);
        effect.says = Some("a\u{1b}[2J".to_owned());
        effect.name = "x\u{1b}".to_owned();
        let shown = lines(&[effect], "", &terminal(80)).join("\n");
        assert!(!shown.contains('\u{1b}'), "{shown:?}");
    }
}
