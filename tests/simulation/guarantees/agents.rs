//! Workspaces, data sources and standing approvals, which a share of the seeds adds to their plans.

use serde_json::{Value, json};
use standfast_domain::rules::sources::Declaration;
use standfast_domain::state::record::WorkspaceUpload;
use standfast_domain::state::view::View;
use standfast_engine::commands::sources::declare_source;
use standfast_engine::commands::workspaces::record_upload;

use super::client::Client;
use super::journal::items;
use super::plans::{ADMIN, APPROVERS};
use crate::effects::NamedEffect;
use crate::trace::pause;

/// The only data source. Its versions are the numbers from 1.
pub const SOURCE: &str = "prices";
/// Versions that are announced in one run, so that reruns come to an end.
const VERSIONS_MAX: usize = 8;

/// Returns true if a seed uses these features.
pub fn applies_to(seed: u64) -> bool {
    seed % 5 == 3
}

/// Announces new versions and revokes standing approvals, for ever.
pub async fn run(client: &Client) {
    loop {
        let version = client.journal().announced.len() + 1;
        let body = json!({ "name": SOURCE, "version": version.to_string() });
        if version <= VERSIONS_MAX && client.request(ADMIN, "/v1/sources", "", &body).await.0 == 200
        {
            let moment = client.moment();
            client.journal().announced.push(moment);
        }
        pause(client.world.random_duration(200, 3_000)).await;
        let task = {
            let journal = client.journal();
            let has_any = |gate: (&str, &Value)| items(&gate.1["standing"]).next().is_some();
            let granted = journal.tasks.iter().filter(|task| task.records("gate").any(has_any));
            client.pick_any(granted.map(|task| task.index))
        };
        if let Some(task) = task.filter(|_| client.world.chance(400)) {
            let user = client.pick(&[ADMIN, APPROVERS[1], APPROVERS[2]]);
            client.delete(user, &client.url(task, "standing-approvals/pay")).await;
        }
    }
}

/// Declares a version of the source. Returns `None` unless it was recorded.
pub async fn read_source(attempt: &NamedEffect<'_>, version: usize) -> Option<()> {
    let (at, name) = (attempt.attempt().await.ok()?, SOURCE.to_owned());
    let declaration = Declaration { at, name, version: version.to_string() };
    let (engine, task) = (attempt.claims.engine(), attempt.task());
    declare_source(engine, &task, declaration, attempt.actor()).await.ok()?.then_some(())
}

/// Uploads a snapshot whose ID lists the attempts that have written to it.
pub async fn write_workspace(attempt: &NamedEffect<'_>) -> Option<()> {
    let (engine, task, at) =
        (attempt.claims.engine(), attempt.task(), attempt.attempt().await.ok()?);
    let head = |view: &View| Ok(view.header()?.workspace.clone().and_then(|head| head.snapshot));
    let base = engine.query(&task, head).await.ok()?;
    let snapshot =
        format!("{} {task}/{}/{}", base.clone().unwrap_or_default(), at.step, at.attempt);
    record_upload(engine, &task, &at, WorkspaceUpload { base, snapshot, diff: None }).await.ok()
}
