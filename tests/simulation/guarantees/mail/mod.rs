//! A conversation and kept signals, or a tenant's orders, which a share of the seeds runs beside
//! their plans.

mod conversation;
mod requests;
mod signals;
mod tenants;
mod worker;

use serde_json::Value;

use super::client::Client;
use super::journal::{Journal, Task};
use super::plans::ADMIN;

pub fn applies_to(seed: u64) -> bool {
    [2, 4, 7].contains(&(seed % 8))
}

pub async fn run(client: &Client, seed: u64) {
    if seed % 8 == 2 {
        Box::pin(tenants::run(client)).await;
    } else {
        tokio::join!(biased; conversation::run(client), signals::run(client));
    }
    let tasks = Vec::from_iter(client.mail().tasks.iter().map(|task| task.id.clone()));
    for task in tasks {
        let (status, report) =
            client.insist(ADMIN, &format!("/v1/tasks/{task}/verify"), &Value::Null).await;
        client.require("TaskVerifies", status == 404 || report["ok"] == true, &report);
    }
}

/// Checks after each commit that only one turn has running attempts.
pub fn check_overlap(mail: &mut Journal) {
    let runs = |task: &&Task| {
        task.records("claim/").next().is_some() && task.records["header"]["tenant_budget"].is_null()
    };
    // A child task counts as its turn, and a detached one runs beside any.
    let attached = mail.tasks.iter().filter(|it| it.detached.is_none());
    let mut turns = attached.filter(runs).map(|it| it.parent.map_or(it, |at| &mail.tasks[at]));
    if let Some(one) = turns.next()
        && let Some(other) = turns.find(|it| it.id != one.id)
    {
        mail.violations.push(format!("TurnsDoNotOverlap: {} and {}", one.id, other.id));
    }
}
