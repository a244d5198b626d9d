//! Periodically publishes an unroutable message to check that publishing works.
//!
//! An open connection is no proof: the broker reports an alarm only to publishers, a revoked
//! permission only fails the next publish, and a hung broker keeps its connections open. The broker
//! confirms and discards each probe. Probes use the default exchange, as step messages do, so they
//! need the same permission. Each uses a new channel, because an active channel caches its
//! permission checks.

use std::sync::Arc;
use std::time::Duration;

use lapin::options::{BasicPublishOptions, ConfirmSelectOptions};
use lapin::{BasicProperties, ErrorKind};
use tokio::sync::watch;
use tokio::task::AbortHandle;
use tokio::time::{sleep, timeout};
use tracing::{info, warn};

use super::connection::{ConnectionHandle, RabbitConnection, open_channel};
use super::settings::{RabbitSettings, short_string};

/// The probe interval. It leaves time for three failed probes within the 30 s that operators
/// usually allow.
const PROBE_INTERVAL: Duration = Duration::from_secs(5);
/// The shorter interval after a failure, so that the health check recovers quickly.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// The time allowed for a lost connection or an alarm to show in the connection state: twice the
/// interval at which the connection is checked.
const STATE_DELAY: Duration = Duration::from_secs(1);
/// The confirm timeout. A healthy broker responds within milliseconds.
const CONFIRM_TIMEOUT: Duration = Duration::from_secs(5);

/// Probes in the background until dropped.
pub(crate) struct PublishProbe {
    fault: watch::Receiver<Option<PublishFault>>,
    task: AbortHandle,
}

/// Why publishing failed, and over which connection.
#[derive(Clone)]
struct PublishFault {
    generation: u64,
    text: String,
}

impl Drop for PublishProbe {
    fn drop(&mut self) {
        self.task.abort();
    }
}

impl PublishProbe {
    pub(crate) fn start(settings: Arc<RabbitSettings>, link: ConnectionHandle) -> Self {
        let (sender, fault) = watch::channel(None);
        let task = tokio::spawn(run_probe(settings, link, sender)).abort_handle();
        Self { fault, task }
    }

    /// Returns the error of the last probe, if it failed on the connection with this generation.
    pub(crate) fn fault(&self, generation: u64) -> Option<String> {
        let fault = self.fault.borrow();
        fault.as_ref().filter(|fault| fault.generation == generation).map(|f| f.text.clone())
    }
}

/// Runs the probe loop. Logs each outage and each recovery once.
async fn run_probe(
    settings: Arc<RabbitSettings>,
    link: ConnectionHandle,
    sender: watch::Sender<Option<PublishFault>>,
) {
    loop {
        let Some(live) = link.wait_unblocked().await else { return };
        let generation = live.generation;
        let failed = publish(&settings, &live).await.err();
        if failed.is_some() {
            sleep(STATE_DELAY).await;
        }
        let ended = link.state().live.is_none_or(|live| live.generation != generation);
        if ended || (failed.is_some() && link.state().blocked.is_some()) {
            continue; // the connection state already reports the problem
        }
        let before = sender.borrow().is_some();
        match &failed {
            Some(text) if !before => warn!(reason = %text, "cannot publish"),
            None if before => info!("publishing has recovered"),
            Some(_) | None => {}
        }
        let pause = if failed.is_some() { RETRY_INTERVAL } else { PROBE_INTERVAL };
        sender.send_replace(failed.map(|text| PublishFault { generation, text }));
        tokio::select! {
            () = sleep(pause) => {}
            () = link.wait_for_loss(generation) => {}
        }
    }
}

async fn publish(settings: &RabbitSettings, live: &RabbitConnection) -> Result<(), String> {
    let explained = |error: &lapin::Error| explain(settings, error);
    let attempt = async {
        let channel = open_channel(live).await.map_err(|fault| fault.to_string())?;
        let select = channel.confirm_select(ConfirmSelectOptions::default());
        select.await.map_err(|error| explained(&error))?;
        let to_nobody =
            short_string(settings.names.probe_queue()).map_err(|fault| fault.to_string())?;
        let exchange = short_string("").map_err(|fault| fault.to_string())?;
        let options = BasicPublishOptions { mandatory: false, immediate: false };
        let properties = BasicProperties::default();
        let sent = channel.basic_publish(exchange, to_nobody, options, b"", properties);
        let confirm = sent.await.map_err(|error| explained(&error))?;
        confirm.await.map_err(|error| explained(&error))?;
        channel
            .close(200, short_string("published").map_err(|fault| fault.to_string())?)
            .await
            .ok();
        Ok(())
    };
    match timeout(CONFIRM_TIMEOUT, attempt).await {
        Ok(outcome) => outcome,
        Err(_) => Err(format!(
            "the broker sent no publisher confirm within {} s",
            CONFIRM_TIMEOUT.as_secs()
        )),
    }
}

/// Describes a publish error, with advice if a permission is missing.
fn explain(settings: &RabbitSettings, error: &lapin::Error) -> String {
    match error.kind() {
        ErrorKind::ProtocolError(fault) if fault.get_id() == 403 => format!(
            "the user `{}` may not publish; grant it `write` on `amq.default` and the prefix ({})",
            settings.user(),
            fault.get_message()
        ),
        _ => error.to_string(),
    }
}
