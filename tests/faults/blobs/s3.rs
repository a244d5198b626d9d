//! Everything that uses blobs works on S3. The scenarios share one service, which starts slowly.

use serde_json::json;
use standfast_domain::ids::TaskId;
use standfast_engine::blobs::{BlobError, BlobStore, CopyCounts};
use standfast_protocol::forks::ForkRequest;
use standfast_protocol::tasks::TaskState;
use standfast_tests::private_s3::{BUCKET, PrivateS3};
use standfast_tests::processes::output_text;
use standfast_tests::wait;

use super::installation::{PREFIX, S3Installation, s3_variables, shell_step};

#[tokio::test(flavor = "multi_thread")]
async fn processes_that_share_only_a_bucket_run_fork_and_delete_tasks() {
    let installation = S3Installation::start("30s").await;
    tokio::join!(
        a_durable_function_and_its_fork_complete(&installation),
        artifacts_and_logs_pass_between_processes(&installation),
        retention_deletes_the_objects_of_a_task(&installation),
        one_of_several_installations_gets_a_prefix(&installation.s3),
        blobs_are_copied_in_both_directions(&installation.s3),
        a_worker_with_another_prefix_is_rejected(&installation),
    );
    assert!(!installation.own.path().join("blobs").exists());
    assert_eq!(installation.s3.open_uploads().await, 0);
}

async fn a_durable_function_and_its_fork_complete(installation: &S3Installation) {
    let task = installation.start_research("").await;
    installation.assert_researched(&task).await;
    let request: ForkRequest = serde_json::from_value(json!({ "from": "save-1" })).unwrap();
    let fork = installation.own.client().fork(&task, &request).await.unwrap().id;
    installation.assert_researched(&fork).await;
    let starts = installation.own.start_counts();
    let steps: Vec<_> = starts.keys().filter_map(|start| start.strip_prefix(&fork)).collect();
    assert_eq!(steps, ["/count"], "the fork restores the workspace from the bucket");
    for task in [task, fork] {
        assert_eq!(installation.artifact(&task, "copy.txt").await, "page ".repeat(80_000));
        assert!(!installation.s3.keys(&format!("{PREFIX}{task}/workspace/")).await.is_empty());
    }
}

async fn artifacts_and_logs_pass_between_processes(installation: &S3Installation) {
    let mut large = shell_step("large", &[], "seq 1200000 > numbers; seq 60000");
    let mut empty = shell_step("empty", &[], "touch nothing");
    (large["artifact"], empty["artifact"]) = (json!("numbers"), json!("nothing"));
    let script = "cd $STANDFAST_INPUTS; cat empty/nothing; tail -1 large/numbers";
    let steps = [large, empty, shell_step("read", &["large", "empty"], script)];
    let task = installation.submit(json!({ "kind": "files", "steps": steps })).await;
    installation.own.wait_all_completed(std::slice::from_ref(&task)).await;

    let client = installation.own.client();
    let lines = |last: u32| (1..=last).map(|number| format!("{number}\n")).collect::<String>();
    let output = async |step| client.step(&task, step).await.unwrap().output.unwrap();
    assert_eq!(output("read").await["stdout"], "1200000");
    assert!(output("large").await["stdout"] == lines(60_000).trim_end());
    assert!(client.logs(&task, "large").await.unwrap() == lines(60_000));
    assert!(installation.artifact(&task, "numbers").await == lines(1_200_000), "two parts");
}

async fn retention_deletes_the_objects_of_a_task(installation: &S3Installation) {
    let gate = installation.own.path().join("end-of-brief-task");
    let mut write = shell_step("write", &[], "echo text > file");
    write["artifact"] = json!("file");
    let script = format!("until test -e {}; do sleep 0.1; done", gate.display());
    let steps = [write, shell_step("wait", &["write"], &script)];
    let plan = json!({ "kind": "brief", "retention": "1s", "steps": steps });
    let task = installation.submit(plan).await;
    let objects = async || installation.s3.keys(&format!("{PREFIX}{task}/")).await.len();
    wait::until("the artifact", async || (objects().await == 1).then_some(())).await;
    assert_ne!(installation.own.client().get(&task).await.unwrap().state, TaskState::Failed);
    std::fs::write(gate, "").unwrap();
    wait::until("its deletion", async || (objects().await == 0).then_some(())).await;
}

async fn a_worker_with_another_prefix_is_rejected(installation: &S3Installation) {
    let mut worker =
        installation.own.command(&["worker", "--blobs", &format!("s3://{BUCKET}/other")]);
    worker.envs(s3_variables(&installation.s3));
    let output = tokio::process::Command::from(worker).kill_on_drop(true).output().await.unwrap();
    assert!(output_text(&output).contains("keeps its blobs elsewhere"), "{output:?}");
    assert_eq!(installation.s3.keys("other/").await, [""; 0], "a rejected process leaves nothing");
}

async fn one_of_several_installations_gets_a_prefix(s3: &PrivateS3) {
    let url = format!("s3://{BUCKET}/contested");
    let opens = ["a", "b", "c", "d"].map(|id| BlobStore::open_with(&url, id, s3.variables()));
    let results = futures::future::join_all(opens).await;
    let rejected =
        results.iter().filter(|result| matches!(result, Err(BlobError::OtherInstallation { .. })));
    assert_eq!((results.iter().flatten().count(), rejected.count()), (1, 3), "{results:?}");
    assert_eq!(s3.keys("contested/").await, ["contested/standfast-installation"]);
}

async fn blobs_are_copied_in_both_directions(s3: &PrivateS3) {
    let (from, to) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let source = BlobStore::open(from.path().to_str().unwrap(), "one").await.unwrap();
    let target = BlobStore::open(to.path().to_str().unwrap(), "one").await.unwrap();
    let url = format!("s3://{BUCKET}/copy");
    let bucket = BlobStore::open_with(&url, "one", s3.variables()).await.unwrap();
    let task = TaskId::random([1; 16]);
    let blob = source.put(&task, "content".into()).await.unwrap();

    let one = CopyCounts { copied: 1, bytes: 7, skipped: 0 };
    assert_eq!(source.copy_to(&bucket).await.unwrap(), one);
    assert_eq!(source.copy_to(&bucket).await.unwrap().skipped, 1);
    assert_eq!(bucket.copy_to(&target).await.unwrap(), one);
    assert_eq!(target.get(&blob.name).await.unwrap(), "content");
    assert_eq!(bucket.get_range(&blob.name, 7, 1).await.unwrap(), "");
    bucket.remove_task(&task).await.unwrap();
    assert!(matches!(bucket.get(&blob.name).await, Err(BlobError::Missing(_))));
    assert!(matches!(bucket.link(&blob.name, "other/name").await, Err(BlobError::Missing(_))));
}
