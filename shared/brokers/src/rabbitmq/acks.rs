//! Batches acknowledgements.
//!
//! Delivery tags count up from one on each channel, and one ack with `multiple` covers all tags up
//! to its own. One task per channel collects the pending acks, and sends those that extend the
//! contiguous range of ended deliveries in one frame. The others wait briefly for the gap to close
//! and are then sent individually, so a long-running attempt delays no other acks. Each frame is a
//! command in a quorum queue's log, so a few milliseconds of batching pay off if the prefetch is
//! large enough: a late ack only delays a consumer whose prefetch is exhausted.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use futures::future::join_all;
use lapin::Channel;
use lapin::options::{BasicAckOptions, BasicRejectOptions};
use standfast_ports::Acker;
use tokio::sync::{mpsc, oneshot};
use tokio::time::{sleep, timeout};

use super::counters::SharedRabbitCounters;
use super::settings::CALL_TIMEOUT;

/// The maximum number of acks and rejections taken by the blocking receive that starts a round.
const ROUND_MAX: usize = 512;
/// How long acks are collected before they are sent.
const GATHER_DELAY: Duration = Duration::from_millis(2);
/// The minimum prefetch at which acks are delayed for batching.
const GATHER_PREFETCH_MIN: u16 = 8;

/// Acknowledges the deliveries of one channel.
#[derive(Clone)]
pub(crate) struct AckWriter {
    ended: mpsc::UnboundedSender<DeliveryEnd>,
    counts: Arc<SharedRabbitCounters>,
}

/// How a delivery has ended.
enum DeliveryEnd {
    /// Requests an ack. The sender reports whether it was written.
    Ack(u64, oneshot::Sender<bool>),
    /// Already rejected in a frame of its own.
    Rejected(u64),
}

/// Acks or rejects a delivery on the channel that delivered it. Tags are only valid there.
struct RabbitAcker {
    tag: u64,
    acker: lapin::Acker,
    acks: AckWriter,
}

impl AckWriter {
    /// Spawns the channel's ack task, which exits when the last acker is dropped. Acks are delayed
    /// for batching only if `apart` is set, meaning that the subscriber does not wait for an ack
    /// before it takes the next delivery.
    pub(crate) fn start(
        channel: Channel,
        prefetch: u16,
        apart: bool,
        counts: Arc<SharedRabbitCounters>,
    ) -> Self {
        let (ended, arriving) = mpsc::unbounded_channel();
        let gather = apart && prefetch >= GATHER_PREFETCH_MIN;
        tokio::spawn(write(channel, gather, arriving));
        Self { ended, counts }
    }

    /// Creates the acker of one delivery.
    pub(crate) fn acker(&self, tag: u64, acker: lapin::Acker) -> Box<dyn Acker> {
        Box::new(RabbitAcker { tag, acker, acks: self.clone() })
    }
}

impl RabbitAcker {
    /// Counts an ack or reject that was not written, and returns `written`.
    fn count_lost(&self, written: bool) -> bool {
        if !written {
            self.acks.counts.acks_lost.add(1);
        }
        written
    }
}

#[async_trait]
impl Acker for RabbitAcker {
    async fn ack(self: Box<Self>) -> bool {
        let (answer, written) = oneshot::channel();
        let sent = self.acks.ended.send(DeliveryEnd::Ack(self.tag, answer)).is_ok();
        self.count_lost(sent && matches!(written.await, Ok(true)))
    }

    async fn dead_letter(self: Box<Self>) -> bool {
        let reject = self.acker.reject(BasicRejectOptions { requeue: false });
        let written = matches!(timeout(CALL_TIMEOUT, reject).await, Ok(Ok(true)));
        if written {
            // The ack task may have exited.
            let _ = self.acks.ended.send(DeliveryEnd::Rejected(self.tag));
        }
        self.count_lost(written)
    }
}

/// Tracks which deliveries of a channel have ended, by an ack or a reject.
#[derive(Debug, Default)]
struct EndedDeliveries {
    /// All deliveries up to this tag have ended.
    ended_up_to: u64,
    /// The ended ranges beyond a gap, as first tag to last tag. Even behind an attempt that takes
    /// days there are few ranges, however many deliveries they cover.
    later_ranges: BTreeMap<u64, u64>,
    /// Tags whose ack is not yet written. The value is true if it may not wait another round for a
    /// gap to close.
    unacked: BTreeMap<u64, bool>,
}

/// The acks of one round.
#[derive(Debug, Default, PartialEq, Eq)]
struct AckFrames {
    /// Acknowledges all tags up to this one.
    multiple: Option<u64>,
    /// Tags that are acknowledged individually.
    single: Vec<u64>,
}

impl EndedDeliveries {
    /// Records the tags to ack (`done`) and those already rejected (`apart`), and returns the acks
    /// to write now. The `multiple` tag must still be unacknowledged, because the broker closes a
    /// channel that acks an unknown tag. With `hold`, acks beyond a gap wait for the next round.
    fn take(&mut self, done: &[u64], apart: &[u64], hold: bool) -> AckFrames {
        done.iter().chain(apart).for_each(|tag| self.add(*tag));
        self.unacked.extend(done.iter().map(|tag| (*tag, !hold)));
        while let Some(last) = self.later_ranges.remove(&(self.ended_up_to + 1)) {
            self.ended_up_to = last;
        }
        let beyond = self.unacked.split_off(&(self.ended_up_to + 1));
        let within = std::mem::replace(&mut self.unacked, beyond);
        let single = self.unacked.extract_if(.., |_, waited| std::mem::replace(waited, true));
        let single = single.map(|(tag, _)| tag).collect();
        AckFrames { multiple: within.into_keys().max(), single }
    }

    /// Adds an ended tag and merges it with adjacent ranges. Each tag must be added only once.
    fn add(&mut self, tag: u64) {
        let last = self.later_ranges.remove(&(tag + 1)).unwrap_or(tag);
        match self.later_ranges.range_mut(..tag).next_back() {
            Some((_, before)) if *before + 1 == tag => *before = last,
            _ => drop(self.later_ranges.insert(tag, last)),
        }
    }
}

/// Writes acks until all ackers are dropped. With `gather`, it delays them to form batches.
async fn write(channel: Channel, gather: bool, mut arriving: mpsc::UnboundedReceiver<DeliveryEnd>) {
    let (mut ends, mut answers) = (EndedDeliveries::default(), BTreeMap::new());
    let mut round = Vec::new();
    loop {
        let open = if ends.unacked.is_empty() {
            arriving.recv_many(&mut round, ROUND_MAX).await > 0
        } else {
            !arriving.is_closed() || !arriving.is_empty()
        };
        if open && gather {
            sleep(GATHER_DELAY).await;
        }
        while let Ok(end) = arriving.try_recv() {
            round.push(end);
        }
        let (mut done, mut apart) = (Vec::new(), Vec::new());
        for end in round.drain(..) {
            match end {
                DeliveryEnd::Ack(tag, answer) => {
                    done.push(tag);
                    answers.insert(tag, answer);
                }
                DeliveryEnd::Rejected(tag) => apart.push(tag),
            }
        }
        let frames = ends.take(&done, &apart, gather && open);
        send(&channel, frames, &mut answers).await;
        if !open && ends.unacked.is_empty() {
            return;
        }
    }
}

/// Writes acks and notifies their waiters. The writes are concurrent, so no waiter waits longer
/// than one timeout. A write that times out may still arrive, which is harmless because the work is
/// already stored.
async fn send(
    channel: &Channel,
    AckFrames { multiple: together, single }: AckFrames,
    answers: &mut BTreeMap<u64, oneshot::Sender<bool>>,
) {
    let multiple = async {
        match together {
            Some(tag) => ack(channel, tag, true).await,
            None => true,
        }
    };
    let alone = join_all(single.iter().map(|tag| ack(channel, *tag, false)));
    let (written, alone) = tokio::join!(multiple, alone);
    if let Some(tag) = together {
        let beyond = answers.split_off(&(tag + 1));
        for answer in std::mem::replace(answers, beyond).into_values() {
            let _ = answer.send(written); // the waiter may be gone
        }
    }
    for (tag, written) in single.into_iter().zip(alone) {
        if let Some(answer) = answers.remove(&tag) {
            let _ = answer.send(written); // the waiter may be gone
        }
    }
}

/// Returns true if the frame was written.
async fn ack(channel: &Channel, tag: u64, multiple: bool) -> bool {
    let call = channel.basic_ack(tag, BasicAckOptions { multiple });
    channel.status().connected() && matches!(timeout(CALL_TIMEOUT, call).await, Ok(Ok(())))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn frames(together: Option<u64>, single: &[u64]) -> AckFrames {
        AckFrames { multiple: together, single: single.to_vec() }
    }

    #[test]
    fn only_contiguous_tags_are_acked_together() {
        let mut ends = EndedDeliveries::default();
        assert_eq!(ends.take(&[2, 1, 4], &[], false), frames(Some(2), &[4]));
        assert_eq!(ends.take(&[6], &[], false), frames(None, &[6]));
        // Tag 3 ends late. Tag 4 is already acked, and tag 5 is still running.
        assert_eq!(ends.take(&[3], &[], false), frames(Some(3), &[]));
        assert_eq!(ends.take(&[], &[5], false), frames(None, &[]));
        assert_eq!(ends.take(&[7], &[], false), frames(Some(7), &[]));
    }

    #[test]
    fn tags_beyond_a_gap_are_merged_into_ranges() {
        let mut ends = EndedDeliveries::default();
        for tag in (4..10_000).step_by(2).chain((3..10_000).step_by(2)).filter(|tag| *tag != 77) {
            ends.take(&[tag], &[], false);
        }
        assert_eq!(ends.later_ranges, BTreeMap::from([(3, 76), (78, 9_999)]));
        assert_eq!(ends.take(&[1, 2], &[], false), frames(Some(2), &[]));
        assert_eq!((ends.ended_up_to, ends.later_ranges.len()), (76, 1));
        ends.take(&[77], &[], false);
        assert_eq!((ends.ended_up_to, ends.later_ranges.len()), (9_999, 0));
    }

    #[test]
    fn acks_beyond_a_gap_wait_for_one_round() {
        let mut ends = EndedDeliveries::default();
        assert_eq!(ends.take(&[2, 3, 5], &[], true), frames(None, &[]));
        assert_eq!(ends.take(&[1, 7], &[], true), frames(Some(3), &[5]));
        assert_eq!(ends.take(&[4, 6], &[], true), frames(Some(7), &[]));
        assert_eq!(ends.take(&[9], &[], true), frames(None, &[]));
        assert_eq!(ends.take(&[], &[8], true), frames(Some(9), &[]));
        assert!(ends.unacked.is_empty());
    }
}
