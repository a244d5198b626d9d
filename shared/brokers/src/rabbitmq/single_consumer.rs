//! Lets only one process consume a queue at a time, so that its messages are handled in order.
//!
//! RabbitMQ's `x-single-active-consumer` cannot be added to an existing queue, and quorum queues
//! ignore exclusive consumers. An exclusive queue serves as the lock instead.

use std::time::Duration;

use lapin::{Channel, Consumer};
use standfast_ports::BrokerError;
use tokio::time::sleep;

use super::connection::{RabbitConnection, open_channel};
use super::topology::{depth, try_lock};

const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// The polls after which a standby tries the lock anyway. RabbitMQ logs every failed attempt.
const STANDBY_POLLS: u32 = 1_200;
/// The polls for which the new holder waits for the previous consumer to be gone.
const HANDOVER_POLLS: u32 = 6;

/// Waits for the lock, and returns its channel and its guard.
pub(super) async fn acquire(
    live: &RabbitConnection,
    queue: &str,
    lock: &str,
    on_standby: impl Fn(),
) -> Result<(Channel, Consumer), BrokerError> {
    let polls = open_channel(live).await?;
    let consumers = || async {
        let missing = || BrokerError::Unavailable(format!("the queue `{queue}` does not exist"));
        depth(&polls, queue).await?.map(|it| it.consumers).ok_or_else(missing)
    };
    loop {
        let (channel, mut seen) = (open_channel(live).await?, consumers().await?);
        if let Some(guard) = try_lock(&channel, lock).await? {
            // The messages of the previous holder must be back at the head of the queue.
            for _ in 0..HANDOVER_POLLS {
                if consumers().await? == 0 {
                    return Ok((channel, guard));
                }
                sleep(POLL_INTERVAL).await;
            }
            tracing::warn!(
                queue,
                "another application also consumes this queue, and takes some of its messages"
            );
            return Ok((channel, guard));
        }
        on_standby();
        for _ in 0..STANDBY_POLLS {
            sleep(POLL_INTERVAL).await;
            let now = consumers().await?;
            if now < std::mem::replace(&mut seen, now).max(1) {
                break;
            }
        }
    }
}
