//! A load of payments, approvals and cancellations, checked against an external ledger.

use std::sync::Arc;
use std::time::Duration;

use serde_json::{Value, json};
use standfast_protocol::tasks::TaskState;
use standfast_sdk::Client;
use standfast_tests::binary::ChildProcess;
use standfast_tests::processes::ServiceInstallation;
use standfast_tests::sdk_workers::sdk_worker;
use standfast_tests::wait;
use tokio::task::JoinHandle;

/// The payments of one `purchase` in `shop.py`.
const ITEMS: usize = 3;
const ORDER_INTERVAL: Duration = Duration::from_millis(400);

/// The processes of an installation, with a Python and a TypeScript worker.
pub struct Shop<'i> {
    installation: &'i ServiceInstallation,
    pub client: Client,
    _processes: Vec<ChildProcess>,
}

/// Purchases that are submitted in the background, until this is dropped.
pub struct Orders {
    open: Arc<()>,
    submitting: JoinHandle<usize>,
}

impl<'i> Shop<'i> {
    pub async fn open(installation: &'i ServiceInstallation) -> Self {
        let mut processes = vec![installation.start_api().await];
        processes.push(installation.start_process(&["scheduler"]));
        let token = installation.make_token("worker", "worker:shop");
        for script in ["store/shop.py", "broker/payer.mjs"] {
            let mut command = sdk_worker(&format!("faults/{script}"), &installation.url(), &token);
            command.env("LEDGER", installation.start_log_path());
            processes.push(ChildProcess::start(command, &installation.path().join("sdk.log")));
        }
        let client = installation.client().retry_timeout(Duration::from_millis(1));
        Self { installation, client, _processes: processes }
    }

    /// Starts a function. The order's name is the idempotency key.
    pub async fn start(&self, function: &str, order: &str) -> String {
        start(&self.client, function, order).await
    }

    pub fn take_orders(&self) -> Orders {
        let (client, open) = (self.client.clone(), Arc::new(()));
        let is_open = Arc::downgrade(&open);
        // Futures with async closures are not `Send`, so the loop has a thread of its own.
        let submitting = tokio::task::spawn_blocking(move || {
            tokio::runtime::Handle::current().block_on(async {
                let mut orders = 0;
                while is_open.strong_count() > 0 {
                    start_order(&client, orders).await;
                    orders += 1;
                    wait::elapse(ORDER_INTERVAL).await;
                }
                orders
            })
        });
        Orders { open, submitting }
    }

    /// Waits until the ledger has grown.
    pub async fn wait_for_payments(&self) {
        let before = self.installation.start_counts().len();
        let has_grown = || self.installation.start_counts().len() >= before + ITEMS;
        wait::until("payments", async || has_grown().then_some(())).await;
    }

    /// Runs a CLI command and returns its exit code and output.
    pub async fn command(&self, arguments: &[&str]) -> (bool, String) {
        let mut command = self.installation.command(arguments);
        command.env("STANDFAST_URL", self.installation.url());
        let output = tokio::process::Command::from(command).output().await.unwrap();
        (output.status.success(), standfast_tests::processes::output_text(&output))
    }

    /// Ends the load and checks the ledger. Returns the numbers of orders and of uncertain ones.
    pub async fn close(&self, orders: Orders) -> (usize, usize) {
        drop(orders.open);
        let (orders, mut uncertain) = (orders.submitting.await.unwrap(), 0);
        for order in 0..orders {
            let (task, name) = start_order(&self.client, order).await;
            if self.completes(&task).await {
                let ledger = self.installation.start_counts();
                let payments = ledger.keys().filter(|entry| entry.starts_with(&name));
                assert_eq!(payments.count(), ITEMS, "{name}");
            } else {
                uncertain += 1;
            }
        }
        let is_repeated = |(_, times): &(String, usize)| *times > 1;
        assert_eq!(self.installation.start_counts().into_iter().find(is_repeated), None);
        (orders, uncertain)
    }

    /// Returns true once a task has completed, or false if a payment's receipt was lost.
    pub async fn completes(&self, task: &str) -> bool {
        let is_completed = wait::until_ok(&format!("{task} to complete"), async || {
            let view = self.client.get(task).await.map_err(|error| error.to_string())?;
            // The scheduler releases a `store` hold shortly after the replica is back.
            let holds = Vec::from_iter(view.holds.iter().filter(|hold| hold.reason != "store"));
            assert!(holds.iter().all(|hold| hold.reason == "uncertain_effect"), "{view:?}");
            match view.state == TaskState::Completed {
                false if holds.is_empty() => {
                    Err(format!("{:?}", self.client.explain(task).await.map(|it| it.why.text)))
                }
                is_completed => Ok(is_completed),
            }
        })
        .await;
        assert!(self.client.verify(task).await.unwrap().ok, "{task}");
        is_completed
    }
}

/// Starts a purchase in Python or TypeScript. Returns its task and its prefix in the ledger.
async fn start_order(client: &Client, number: usize) -> (String, String) {
    let order = format!("order-{number}");
    if number.is_multiple_of(2) {
        return (start(client, "purchase", &order).await, format!("paid {order} "));
    }
    let input = json!({ "next": ["typescript", "typescript"] });
    let task = wait::until_ok("a submission", async || {
        client
            .start::<Value>("typescript", &input)
            .idempotency_key(&order)
            .wait_for_handlers()
            .await
    })
    .await;
    (task.id().to_owned(), task.id().to_owned())
}

async fn start(client: &Client, function: &str, order: &str) -> String {
    let task = wait::until_ok("a submission", async || {
        let start = client.start_function::<Value>(function, json!({ "order": order }));
        start.idempotency_key(order).await
    });
    task.await.id().to_owned()
}
