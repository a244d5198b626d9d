//! API crashes during a submission. Accepted tasks complete, and no task is created twice.

use std::collections::BTreeSet;
use std::time::Duration;

use serde_json::{Value, json};
use standfast_protocol::tasks::{SubmitRequest, TaskQuery};
use standfast_tests::processes::ServiceInstallation;
use standfast_tests::wait;

use super::crashing_process;

const POINTS: [&str; 3] = ["submit.before", "submit.stored", "submit.woken"];
/// Submissions of a run, all at once.
const KEYS: u64 = 20;
/// Which of them the api dies of.
const NTH: u64 = 7;

fn plan() -> Value {
    json!({ "kind": "small", "steps": [
        { "id": "only", "uses": "exec", "with": { "command": ["true"] } },
    ]})
}

#[tokio::test(flavor = "multi_thread")]
async fn an_api_that_dies_at_any_point_loses_no_answered_submission_and_doubles_none() {
    let own = ServiceInstallation::start("30s").await;
    let _processes = [own.start_process(&["scheduler"]), own.start_process(&["worker"])];
    let mut tasks = BTreeSet::new();
    for point in POINTS {
        tasks.extend(dies(&own, point).await);
    }
    let _api = own.start_api().await;
    let tasks: Vec<String> = tasks.into_iter().collect();
    own.wait_all_completed(&tasks).await;
    let query = TaskQuery { limit: Some(200), ..TaskQuery::default() };
    let page = own.client().list(&query).await.unwrap();
    let listed: BTreeSet<String> = page.tasks.into_iter().map(|task| task.id).collect();
    assert_eq!(listed, tasks.into_iter().collect::<BTreeSet<_>>());
    assert_eq!(listed.len() as u64, KEYS * POINTS.len() as u64);
}

/// Lets an api die of one of many submissions, and sends all again. Gives their tasks.
async fn dies(own: &ServiceInstallation, point: &str) -> Vec<String> {
    let request = SubmitRequest { plan: plan(), plan_dir: None };
    let mut api = crashing_process::start_with_crash_point(own, &["api"], point, NTH);
    let url = format!("{}/readyz", own.url());
    wait::until("the doomed api to be ready", async || {
        standfast_tests::http_client()
            .get(&url)
            .send()
            .await
            .ok()
            .filter(|answer| answer.status().is_success())
    })
    .await;
    let hasty = own.client().retry_timeout(Duration::ZERO);
    let sending = (0..KEYS).map(|n| {
        let (client, request, key) = (hasty.clone(), request.clone(), format!("{point}-{n}"));
        async move { (client.submit_keyed(&request, &key).await.ok().map(|task| task.id), key) }
    });
    let answered = futures::future::join_all(sending).await;
    crashing_process::wait_for_crash(&mut api, point).await;
    assert!(answered.iter().any(|(task, _)| task.is_none()), "{point}: all were answered");
    let _heir = own.start_api().await;
    let mut tasks = Vec::new();
    for (before, key) in answered {
        let again = own.client().submit_keyed(&request, &key).await.unwrap();
        if let Some(before) = before {
            assert_eq!((&again.id, again.created), (&before, false), "{key} was answered");
        }
        tasks.push(again.id);
    }
    tasks
}
