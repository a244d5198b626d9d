//! Finds the earlier child tasks whose effects a new child task inherits.
//!
//! They belong to an earlier round of the same step, to the added step that it replaces, or to the
//! same step in the task that was forked or restarted. Tasks are matched by item, else by index.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use serde_json::Value;

use crate::canonical::digest_hex;
use crate::error::{CommandRejection, DecideError};
use crate::ids::StepId;
use crate::plan::ChildrenInput;
use crate::state::record::{JoinStatus, Key, Record};
use crate::state::superseded::ParentStep;
use crate::state::view::View;

/// Identifies earlier child tasks of a step.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct EarlierChild {
    /// Their index.
    pub index: u32,
    /// The item for which they were started.
    pub item: Option<Value>,
}

/// The earlier child tasks of one step.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct EarlierChildren {
    /// For each new child task, the earlier one that it replaces.
    pub matches: Vec<Option<EarlierChild>>,
    /// The step that this one replaced.
    pub replaced: Option<ParentStep>,
    /// The same step in the task from which this one inherits.
    pub inherited: Option<ParentStep>,
}

/// Matches new child tasks with those that a step started before. `is_own` says that the new tasks
/// belong to this step's current round. A step that retention has removed has no matches.
pub fn earlier_children(
    view: &View,
    step: &StepId,
    is_own: bool,
    items: Option<&[Value]>,
) -> Result<EarlierChildren, DecideError> {
    let keys = [Key::Definition, Key::Step, Key::Inherited];
    view.require(keys.map(|key| key(step.clone())))?;
    let source = view.inherited(step)?.map(|inherited| inherited.task.clone());
    let inherited = source.map(|task| ParentStep::new(&task, step));
    let mut earlier = EarlierChildren { inherited, ..EarlierChildren::default() };
    let Ok(definition) = view.definition(step) else { return Ok(earlier) };
    let former = view.former_versions(step)?.into_iter().map(|version| &version.definition);
    let versions: Vec<_> = [definition].into_iter().chain(former).collect();
    earlier.replaced.clone_from(&definition.replaces);
    let state = view.step(step)?;
    let Some(children) = &state.children else { return Ok(earlier) };
    if !is_own && children.join == JoinStatus::Stopping && children.open() > 0 {
        let why = format!("the child tasks of step `{step}` are still stopping; try again soon");
        return Err(CommandRejection::ForkRefused(why).into());
    }
    let last_round = if is_own { children.round_before } else { state.round };
    let (Some(items), 1..) = (items, last_round) else {
        earlier.matches.push((last_round > 0).then_some(EarlierChild { index: 0, item: None }));
        return Ok(earlier);
    };
    let keys = (1..=last_round).rev().map(|round| Key::Resolution(step.clone(), round));
    view.require(keys.clone())?;
    let resolved = keys.filter_map(|key| match view.get(&key) {
        Ok(Some(Record::Value(with))) => Some(with),
        _ => None,
    });
    // If the step was just revised, its current definition has not started any earlier tasks.
    let literal = versions.iter().filter(|it| it.revised <= last_round).map(|it| &it.plan.with);
    let lists = resolved.chain(literal).filter_map(|with| ChildrenInput::read(with).ok()?.items);
    earlier.matches = match_items(&lists.collect::<Vec<_>>(), items);
    Ok(earlier)
}

/// Matches items with those of earlier lists, newest first. An item that no list contains may be a
/// corrected one, so it is matched with an item that has disappeared.
fn match_items(lists: &[Vec<Value>], items: &[Value]) -> Vec<Option<EarlierChild>> {
    let child = |list: &[Value], index: u32| EarlierChild {
        index,
        item: Some(list[index as usize].clone()),
    };
    let mut matches = vec![None; items.len()];
    let mut seen: BTreeSet<String> = items.iter().map(digest_hex).collect();
    let mut disappeared = Vec::new();
    for list in lists {
        for (found, index) in matches.iter_mut().zip(same_items(list, items)) {
            *found = found.take().or_else(|| index.map(|index| child(list, index)));
        }
        let gone = (0..).zip(list).filter(|(_, item)| seen.insert(digest_hex(item)));
        disappeared.extend(gone.map(|(index, _)| child(list, index)));
    }
    // Any of the new items may be the corrected one, so none is left without a match.
    let mut disappeared = disappeared.into_iter().cycle();
    matches.into_iter().map(|found| found.or_else(|| disappeared.next())).collect()
}

/// Returns the former index of each item. Equal items get distinct indexes.
fn same_items(before: &[Value], now: &[Value]) -> Vec<Option<u32>> {
    let mut places: BTreeMap<String, VecDeque<u32>> = BTreeMap::new();
    for (place, item) in (0..).zip(before) {
        places.entry(digest_hex(item)).or_default().push_back(place);
    }
    now.iter().map(|item| places.get_mut(&digest_hex(item))?.pop_front()).collect()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn new_items_have_a_predecessor_only_if_an_item_has_disappeared() {
        for (items, expected) in [
            (["x", "a", "b"], [None, Some(0), Some(1)]),
            (["x", "y", "a"], [Some(1), Some(1), Some(0)]),
        ] {
            let matches = match_items(&[vec![json!("a"), json!("b")]], &items.map(Value::from));
            assert!(matches.into_iter().map(|it| it.map(|it| it.index)).eq(expected), "{items:?}");
        }
    }

    #[test]
    fn each_item_is_matched_with_its_former_index() {
        let (before, now) = ([json!("a"), json!("b"), json!("a")], ["new", "a", "a", "b", "a"]);
        let places = same_items(&before, &now.map(Value::from));
        assert_eq!(places, [None, Some(0), Some(2), Some(1), None]);
    }
}
