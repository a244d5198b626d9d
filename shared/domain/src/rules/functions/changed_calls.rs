//! Lets a new build use the recorded results of calls whose arguments it has changed.
//!
//! Calls of one step are identified by their order. An SDK notices a call that has moved by its
//! fingerprint. One that was also edited is noticed here, by the words in its arguments.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::Value;

use super::mismatch;
use crate::error::DecideError;
use crate::ids::StepId;
use crate::rules::decision::{Decision, DecisionContext};
use crate::state::event::{Change, JournalChange};
use crate::state::record::{Claim, Definition};
use crate::state::view::View;

/// The first character of the scripts that have no spaces between words.
const IDEOGRAPHS_START: char = '\u{2e80}';

/// The calls that the code has made with other arguments.
#[derive(Clone, Debug, PartialEq)]
pub struct ChangedCalls {
    pub calls: Vec<StepId>,
    /// The new arguments of some of them, and of new calls that follow them.
    pub arguments: BTreeMap<StepId, Value>,
}

type Words = BTreeSet<String>;

/// The words in the arguments of a call.
struct Edit<'a> {
    id: &'a StepId,
    /// `None` for a new call.
    old: Option<Words>,
    new: Words,
}

/// Notes the calls whose results are kept, or returns the mismatch that prevents it.
pub(super) fn keep_results(
    view: &View,
    function: &Definition,
    claim: &Claim,
    changed: &ChangedCalls,
    given: &DecisionContext,
) -> Result<Decision, DecideError> {
    view.require_steps(&changed.calls)?;
    let mut calls = Vec::new();
    for call in &changed.calls {
        let recorded = mismatch::own_call(view, function, call)?;
        if recorded.build == claim.build || !view.may_keep_result(call)? {
            return mismatch::missing(view, function, claim, call, None, given);
        }
        calls.extend((!view.step(call)?.has_changed).then(|| call.clone()));
    }
    if let Some((call, place)) = find_moved(view, changed)? {
        return mismatch::moved(view, function, claim, call, place, given);
    }
    let (step, build) = (function.plan.id.clone(), claim.build.clone());
    let kept = (!calls.is_empty()).then_some(JournalChange::ResultsKept { step, build, calls });
    Ok(Vec::from_iter(kept.map(Change::JournalChanged)).into())
}

/// Returns a recorded call that the code seems to make elsewhere, and its ID there.
fn find_moved<'a>(
    view: &View,
    changed: &'a ChangedCalls,
) -> Result<Option<(&'a StepId, &'a StepId)>, DecideError> {
    let mut recorded = BTreeMap::new();
    for id in changed.calls.iter().filter(|id| changed.arguments.contains_key(id)) {
        recorded.insert(id, view.defined_input(view.definition(id)?)?);
    }
    let edits = Vec::from_iter(changed.arguments.iter().map(|(id, arguments)| Edit {
        id,
        old: recorded.get(id).map(|it| words(it)),
        new: words(arguments),
    }));
    let mut pairs = edits.iter().flat_map(|edit| edits.iter().map(move |other| (edit, other)));
    let moved = pairs.find(|(edit, other)| edit.has_moved_to(other));
    Ok(moved.map(|(edit, other)| (edit.id, other.id)))
}

impl Edit<'_> {
    fn has_moved_to(&self, other: &Self) -> bool {
        let is_sibling = self.id != other.id && stem(self.id) == stem(other.id);
        let Some(old) = self.old.as_ref().filter(|_| is_sibling) else { return false };
        let shared = |a: &Words, b: &Words| a.intersection(b).count();
        let distance = |a: &Words, b: &Words| a.symmetric_difference(b).count();
        let (stayed, crossed) = (shared(old, &self.new), shared(old, &other.new));
        match &other.old {
            // Words that both calls have, such as a document or a preamble, count on both sides.
            Some(other_old) => {
                crossed + shared(other_old, &self.new) > stayed + shared(other_old, &other.new)
            }
            // A new call may resemble its predecessor anyway, so it must be much closer.
            None => crossed > stayed && 2 * distance(old, &other.new) <= distance(old, &self.new),
        }
    }
}

/// Returns a call's ID without its number.
fn stem(id: &StepId) -> &str {
    id.as_str().rsplit_once('-').map_or(id.as_str(), |(stem, _)| stem)
}

fn words(value: &Value) -> Words {
    let (mut words, mut pending) = (Words::new(), vec![value]);
    while let Some(value) = pending.pop() {
        match value {
            Value::Array(items) => pending.extend(items),
            Value::Object(fields) => {
                words.extend(fields.keys().cloned());
                pending.extend(fields.values());
            }
            Value::String(text) => {
                let runs = text.split(|it: char| !it.is_alphanumeric() || it >= IDEOGRAPHS_START);
                let ideographs = text.matches(|it: char| it >= IDEOGRAPHS_START);
                let found = runs.chain(ideographs).filter(|it| !it.is_empty());
                words.extend(found.map(str::to_lowercase));
            }
            scalar => words.extend([scalar.to_string()]),
        }
    }
    words
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn has_moved(old: &[&str], new: [&str; 2]) -> bool {
        let ids = ["llm-1", "llm-2"].map(|id| StepId::new(id).unwrap());
        let of = |prompt: &str| words(&json!({ "prompt": prompt }));
        let edit =
            |n: usize| Edit { id: &ids[n], old: old.get(n).copied().map(of), new: of(new[n]) };
        edit(0).has_moved_to(&edit(1))
    }

    #[test]
    fn edited_prompts_have_moved_only_if_their_words_have_changed_sides() {
        let old = ["Summarize: the order is late", "List risks: the order is late"];
        let summary = "Be brief and polite. Summarize this: the order is late";
        let risks = "Be brief and polite. List all risks: the order is late";
        assert!(has_moved(&old, [risks, summary]));
        assert!(!has_moved(&old, [summary, risks]));
        assert!(!has_moved(&old, ["Entirely new", "Other words"]));
        assert!(has_moved(&["总结订单", "列出风险"], ["请列出风险", "请总结订单"]));
    }

    #[test]
    fn a_new_call_must_be_much_closer_to_the_recorded_one() {
        let old = ["Draft a reply to Ana"];
        assert!(has_moved(&old, ["Classify this ticket", "Draft a short reply to Ana"]));
        assert!(!has_moved(&old, ["Write a polite answer for Ana", "Check the reply to Ana"]));
        assert!(!has_moved(&["Be short. Hi"], ["Be brief. Hi", "Be brief. Hi. Hello. Too short"]));
    }
}
