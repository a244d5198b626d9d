//! Finds the inherited state that a task has yet to apply.

use crate::error::DecideError;
use crate::ids::StepId;
use crate::state::record::{Definition, InheritedStep, Key};
use crate::state::view::View;

/// Returns the inherited state of those of `steps` that have not applied it, and of the added steps
/// and calls that they would restore.
pub(super) fn unrestored<'v>(
    task: &'v View,
    steps: &[&'v Definition],
) -> Result<Vec<(&'v Definition, &'v InheritedStep)>, DecideError> {
    let mut open = Vec::new();
    for definition in steps {
        if definition.inherits && !task.step(&definition.plan.id)?.has_inherited {
            open.push(*definition);
        }
    }
    let mut found = Vec::new();
    while !open.is_empty() {
        task.require(open.iter().map(|it| Key::Inherited(it.plan.id.clone())))?;
        for definition in std::mem::take(&mut open) {
            let step = &definition.plan.id;
            let Some(inherited) = task.inherited(step)? else { continue };
            let added = inherited.result.iter().flat_map(|result| &result.added);
            open.extend(added.map(|added| &added.definition));
            if let Some(journal) = &inherited.journal {
                let calls = journal.calls.iter().skip(task.function(step)?.length as usize);
                task.require(calls.clone().cloned().map(Key::Inherited))?;
                for call in calls {
                    open.extend(task.inherited(call)?.and_then(|it| it.call.as_deref()));
                }
            }
            found.push((definition, inherited));
        }
    }
    Ok(found)
}

/// Explains why running `steps` again could repeat an effect, if it could.
///
/// The effects of a kept step are known only by its ID until it is restored. Code that runs again
/// may send them from a step with another ID.
pub(crate) fn unrestored_effects<'s>(
    task: &View,
    steps: impl Iterator<Item = &'s StepId>,
) -> Result<Option<String>, DecideError> {
    let mut waiting = Vec::new();
    for step in steps {
        let state = task.step(step)?;
        if state.round == 1 && !state.is_withdrawn() {
            waiting.push(task.definition(step)?);
        }
    }
    let found = unrestored(task, &waiting)?.into_iter().find(|(definition, inherited)| {
        definition.added_by.is_some()
            && inherited.result.is_some()
            && (!inherited.effects.is_empty() || definition.plan.uses.children().is_some())
    });
    Ok(found.map(|(definition, inherited)| {
        format!(
            "step `{}` has yet to be restored from task {}, and its side effects could be \
             repeated; wait for it, or fork that task again",
            definition.plan.id, inherited.task
        )
    }))
}
