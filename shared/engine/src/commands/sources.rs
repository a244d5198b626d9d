//! Declares and announces the versions of data sources.

use async_recursion::async_recursion as boxed;
use standfast_domain::commit::Scope;
use standfast_domain::ids::{Principal, TaskId};
use standfast_domain::plan::read::check_source;
use standfast_domain::rules::Command;
use standfast_domain::rules::sources::Declaration;
use standfast_domain::state::record::{Announcement, Key, Record};

use crate::dispatch::claims::view_error;
use crate::{Engine, RequestError, retry_on_conflict};

fn check(name: &str, version: &str) -> Result<(), RequestError> {
    check_source("name", name).map_err(|message| RequestError::invalid("/name", message))?;
    check_source("version", version).map_err(|message| RequestError::invalid("/version", message))
}

/// Records that an attempt reads a source. Returns false if its lease does not allow that.
#[boxed]
pub async fn declare_source(
    engine: &Engine,
    task: &TaskId,
    declaration: Declaration,
    actor: Principal,
) -> Result<bool, RequestError> {
    check(&declaration.name, &declaration.version)?;
    let Declaration { at, name, .. } = declaration.clone();
    let command = Command::DeclareSource(Box::new(declaration));
    let done = engine.execute(task, command, actor, vec![Key::Gate, Key::Step(at.step.clone())]);
    let view = done.await?.records;
    let is_refused = view
        .gate()
        .map_err(view_error)?
        .holds
        .iter()
        .any(|hold| hold.source.as_ref() == Some(&name) && hold.by.as_ref() == Some(&at.step));
    Ok(!is_refused && view.step(&at.step).map_err(view_error)?.sources.contains_key(&name))
}

/// Sets a source's current version. Tasks that used another version detect the change before their
/// next side effect.
#[boxed]
pub async fn announce_source(
    engine: &Engine,
    name: &str,
    version: &str,
) -> Result<Announcement, RequestError> {
    check(name, version)?;
    let field = Key::Announcement(name.to_owned()).field();
    retry_on_conflict(|| async {
        let (current, stored) = engine.load_shared(Scope::Installation, &field).await?;
        let new = Announcement::after(current.as_ref(), version, engine.now().await?);
        if current.as_ref() == Some(&new) {
            return Ok(Some(new));
        }
        let commit = engine.new_commit(Scope::Installation).guard(&*field, stored);
        let commit = commit.put(&*field, Record::Announcement(new.clone()).encode());
        Ok::<_, RequestError>(engine.commit_raw(commit).await?.then_some(new))
    })
    .await
}
