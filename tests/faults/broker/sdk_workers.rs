//! Python and TypeScript workers with different handlers share a queue with a built-in worker,
//! through a proxy in front of two API processes. Each part is killed under load.

use serde_json::json;
use standfast_protocol::tasks::{SubmitRequest, TaskState};
use standfast_sdk::Client;
use standfast_tests::binary::ChildProcess;
use standfast_tests::cluster::ManagedProcess;
use standfast_tests::ports::free_port;
use standfast_tests::private_rabbit::PrivateRabbit;
use standfast_tests::processes::ServiceInstallation;
use standfast_tests::sdk_workers::sdk_worker;
use standfast_tests::{length, wait};
use tokio::net::{TcpListener, TcpStream};

/// The handlers of the steps that follow a task's first one.
const ADDED_STEPS: [&str; 3] = ["python", "typescript", "typescript"];
/// The slots of both SDK workers.
const SLOTS: usize = 8;

#[tokio::test(flavor = "multi_thread")]
async fn killing_an_api_a_worker_or_the_broker_loses_no_task_and_repeats_no_payment() {
    let rabbit = PrivateRabbit::start(&[]).await;
    let installation = ServiceInstallation::start_synced(&rabbit.url(), "9s").await;
    let ports = [installation.port, free_port()];
    let mut apis = ports.map(|port| {
        let listen = [("STANDFAST_LISTEN", &*format!("127.0.0.1:{port}"))];
        ManagedProcess::start(&installation, &format!("api-{port}"), &["api"], &listen)
    });
    let _others = [["scheduler"], ["worker"]].map(|words| installation.start_process(&words));
    let (url, token) = (start_proxy(ports).await, installation.make_token("worker", "worker:sdk"));
    let start_workers = || {
        ["payer.py", "payer.mjs"].map(|script| {
            let mut command = sdk_worker(&format!("faults/broker/{script}"), &url, &token);
            command.env("LEDGER", installation.start_log_path());
            ChildProcess::start(command, &installation.path().join(format!("{script}.log")))
        })
    };
    let mut workers = start_workers();
    let load = Load {
        client: Client::new(&url, &installation.token).unwrap(),
        installation: &installation,
    };

    apis[1].wait_until_ready().await;
    for api in &mut apis {
        assert_eq!(load.run(|| api.child.kill()).await, 0, "uncertain after an API was killed");
        api.restart(&installation);
        api.wait_until_ready().await;
    }
    let replace_workers = || {
        workers.iter_mut().for_each(ChildProcess::kill);
        workers = start_workers();
    };
    assert!(load.run(replace_workers).await <= SLOTS, "only interrupted payments are uncertain");
    // The tasks finish while the broker is down.
    assert_eq!(load.run(|| rabbit.signal("-KILL")).await, 0, "uncertain after the broker died");
    rabbit.start_and_wait().await;
    assert_eq!(load.run(|| ()).await, 0);
    wait::until("the step queue to be empty", async || {
        let queues = rabbit.rabbitmqctl(&["list_queues", "name", "messages"]).await;
        queues.lines().any(|line| line.ends_with(".steps.default\t0")).then_some(())
    })
    .await;
}

struct Load<'i> {
    installation: &'i ServiceInstallation,
    client: Client,
}

impl Load<'_> {
    /// Submits tasks and injects a fault while they run. Returns how many are held for an uncertain
    /// payment. All others must complete, and no payment may be repeated.
    async fn run(&self, fault: impl FnOnce()) -> usize {
        let step = json!({"id": "first", "uses": "python", "args": {"next": ADDED_STEPS}});
        let plan = json!({"kind": "payments", "wait_for_handlers": true, "steps": [step]});
        let (request, count) =
            (SubmitRequest { plan, plan_dir: None }, length::default_or_long(30, 300));
        let paid = || self.installation.start_counts();
        let before = paid().len();
        let submissions = (0..count).map(|n| {
            let (request, key) = (&request, format!("{before}-{n}"));
            async move { self.client.submit_keyed(request, &key).await.unwrap().id }
        });
        let inject = async {
            wait::until("payments", async || (paid().len() >= before + count).then_some(())).await;
            fault();
        };
        let (tasks, ()) = tokio::join!(futures::future::join_all(submissions), inject);
        let mut uncertain = 0;
        for task in tasks {
            if self.completes(&task).await {
                let payments = paid().into_keys().filter(|step| step.starts_with(&task));
                assert_eq!(payments.count(), 1 + ADDED_STEPS.len(), "{task}");
            } else {
                uncertain += 1;
            }
            assert!(self.client.verify(&task).await.unwrap().ok, "{task}");
        }
        assert_eq!(paid().into_iter().find(|(_, times)| *times > 1), None, "paid twice");
        uncertain
    }

    async fn completes(&self, task: &str) -> bool {
        wait::until(&format!("{task} to complete"), async || {
            let view = self.client.get(task).await.unwrap();
            assert!(view.holds.iter().all(|hold| hold.reason == "uncertain_effect"), "{view:?}");
            let is_completed = view.state == TaskState::Completed;
            (is_completed || !view.holds.is_empty()).then_some(is_completed)
        })
        .await
    }
}

/// Starts a round-robin TCP proxy and returns its URL.
async fn start_proxy(mut ports: [u16; 2]) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("http://{}", listener.local_addr().unwrap());
    tokio::spawn(async move {
        while let Ok((mut client, _)) = listener.accept().await {
            ports.reverse();
            let addresses = ports.map(|port| std::net::SocketAddr::from(([127, 0, 0, 1], port)));
            tokio::spawn(async move {
                let mut api = TcpStream::connect(&addresses[..]).await?;
                client.set_nodelay(true).and(api.set_nodelay(true))?;
                tokio::io::copy_bidirectional(&mut client, &mut api).await
            });
        }
    });
    url
}
