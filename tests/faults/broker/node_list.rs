//! A process skips the nodes in `--amqp` that are down or frozen.

use standfast_tests::cluster::ProcessCluster;
use standfast_tests::namespace::amqp_url;
use standfast_tests::ports::free_port;
use standfast_tests::processes::output_text;
use tokio::net::TcpListener;

#[tokio::test(flavor = "multi_thread")]
async fn a_worker_starts_on_the_only_node_that_responds() {
    // The kernel accepts its connections, and nothing reads them.
    let frozen = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let [frozen_url, dead_url] = [frozen.local_addr().unwrap().port(), free_port()].map(|port| {
        let mut url = reqwest::Url::parse(&amqp_url()).unwrap();
        url.set_host(Some("127.0.0.1")).unwrap();
        url.set_port(Some(port)).unwrap();
        url
    });
    let urls = format!("{frozen_url},{dead_url},{}", amqp_url());
    let worker = ["worker", "--amqp", &urls];
    let cluster = ProcessCluster::start_on_shared_broker("30s", &[&["api"], &worker]).await;
    let tasks = cluster.submit_all("task", &cluster.chain_plan(2, "0"), 1).await;
    cluster.assert_completed_once(&tasks, 2).await;

    let doctor = cluster.installation.command(&["doctor", "--amqp", &urls]).output().unwrap();
    let report = output_text(&doctor);
    for expected in ["timed out", "refused", "is in the cluster"] {
        assert_eq!(report.matches(expected).count(), 1, "{expected}: {report}");
    }
}
