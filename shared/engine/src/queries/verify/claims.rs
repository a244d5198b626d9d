//! Checks claims, which the event log omits, against the ready index and the lease.
//!
//! Workers keep running during the check, so a mismatch counts only if a second read confirms it.

use std::collections::BTreeSet;

use standfast_domain::amounts::Amounts;
use standfast_domain::commit::IndexScope;
use standfast_domain::ids::StepId;
use standfast_domain::state::index::{ready_index, ready_member, throttled_index};
use standfast_domain::state::record::{Key, Record, StepState, StepStatus};

use super::stored::{FoundRecord, read_found};
use super::task_check::TaskCheck;
use crate::EngineError;
use crate::ports::{BATCH_MAX, IndexRange};

/// Sorts before every character of a name, so that no other member lies between a member and that
/// member with this suffix.
const BEFORE_NAMES: &str = " ";

/// A claim that is missing or cannot be read.
#[derive(Clone, Debug, PartialEq, Eq)]
struct DamagedClaim {
    step: StepId,
    attempt: u32,
    reason: String,
    is_replaceable: bool,
}

impl TaskCheck<'_> {
    /// Checks for claims that are missing or unreadable.
    pub(super) async fn check_claims(&mut self) -> Result<(), EngineError> {
        let mut damaged = self.find_damaged_claims().await?;
        if !damaged.is_empty() {
            let again = self.find_damaged_claims().await?;
            damaged.retain(|claim| again.contains(claim));
        }
        for DamagedClaim { step, reason, is_replaceable, .. } in damaged {
            self.add_fault(&Key::Claim(step.clone()), reason, is_replaceable);
            self.damaged_claims.extend(is_replaceable.then_some(step));
        }
        Ok(())
    }

    async fn find_damaged_claims(&mut self) -> Result<Vec<DamagedClaim>, EngineError> {
        let mut damaged = Vec::new();
        for steps in self.startable_steps().chunks(BATCH_MAX - 1) {
            let keys: Vec<Key> = steps.iter().map(|(step, _)| Key::Claim(step.clone())).collect();
            let claims = self.read(&keys).await?.records;
            let unclaimed = steps.iter().zip(&claims).filter(|(_, claim)| is_absent(claim));
            let lost = self.not_queued(unclaimed.map(|(step, _)| step)).await?;
            for ((step, state), claim) in steps.iter().zip(claims) {
                let (reason, is_replaceable) = match claim.content {
                    Err(damage) => (damage.reason, damage.is_replaceable),
                    Ok(None) if lost.contains(step) => {
                        let reason = "the claim is missing: the step is neither queued nor claimed";
                        (reason.to_owned(), true)
                    }
                    Ok(_) => continue,
                };
                let (step, attempt) = (step.clone(), state.attempt);
                damaged.push(DamagedClaim { step, attempt, reason, is_replaceable });
            }
        }
        Ok(damaged)
    }

    /// Returns the steps that, according to the log, are claimed or claimable now.
    fn startable_steps(&self) -> Vec<(StepId, StepState)> {
        let view = &self.log.view;
        let Ok(header) = view.header() else { return Vec::new() };
        let steps = self.folded_keys().into_iter().filter_map(|key| match key {
            Key::Step(step) => Some(step),
            _ => None,
        });
        let startable = steps.filter_map(|step| {
            let group = view.definition(&step).ok()?.step_group();
            let state = view.step(&step).ok()?.into_owned();
            let is_ready = matches!(state.status, StepStatus::Ready { .. });
            (is_ready && header.phase.allows(group)).then_some((step, state))
        });
        startable.collect()
    }

    /// Returns those of the given unclaimed steps that are missing from their queue's index. Skips
    /// a step if it or the header is damaged, because a sweep may then have removed its entry.
    async fn not_queued(
        &self,
        steps: impl Iterator<Item = &(StepId, StepState)>,
    ) -> Result<BTreeSet<StepId>, EngineError> {
        let damaged: BTreeSet<Option<String>> =
            self.faults().into_iter().map(|fault| fault.record).collect();
        let is_damaged = |key: Key| damaged.contains(&Some(key.field()));
        if is_damaged(Key::Header) {
            return Ok(BTreeSet::new());
        }
        let mut places = Vec::new();
        for (step, state) in steps.filter(|(step, _)| !is_damaged(Key::Step(step.clone()))) {
            let StepStatus::Ready { since, queue } = &state.status else { continue };
            let member = ready_member(*since, &self.task, step);
            let range = IndexRange {
                index_scope: IndexScope::Partition(self.task.partition()),
                index: state
                    .throttled_by()
                    .map_or_else(|| ready_index(queue), |_| throttled_index(queue)),
                after: String::new(),
                before: Some([member.as_str(), BEFORE_NAMES].concat()),
                limit: 1,
                reverse: true,
            };
            places.push((step, member, range));
        }
        let ranges: Vec<IndexRange> = places.iter().map(|(_, _, range)| range.clone()).collect();
        let found = match ranges.is_empty() {
            true => Vec::new(),
            false => self.engine.store().read_ranges(&ranges).await?,
        };
        let absent =
            places.iter().zip(found).filter(|((_, member, _), page)| !page.contains(member));
        Ok(absent.map(|((step, _, _), _)| (*step).clone()).collect())
    }

    /// Compares the lease's reserved amounts with the reservations in the claims.
    pub(super) async fn check_reserved(&mut self) -> Result<(), EngineError> {
        let first = self.wrongly_reserved().await?;
        if first.is_some() && self.wrongly_reserved().await? == first {
            let reason = "the lease does not match the reservations of running attempts";
            self.add_fault(&Key::Lease, reason.to_owned(), true);
        }
        Ok(())
    }

    /// Returns the reserved amounts of the lease and of the claims, if they differ. They must be
    /// read atomically, so this returns `None` if there are too many claims for one load.
    async fn wrongly_reserved(&mut self) -> Result<Option<[Amounts; 2]>, EngineError> {
        let steps = self.engine.claimed_steps(&self.task).await?;
        let is_leased = self.folded_keys().contains(&Key::Lease);
        if !is_leased || steps.len() + 2 > BATCH_MAX {
            return Ok(None);
        }
        let claims = steps.into_iter().map(Key::Claim);
        let keys: Vec<Key> = std::iter::once(Key::Lease).chain(claims).collect();
        let found = self.read(&keys).await?.records;
        let Some(Record::Lease(lease)) = found[0].record() else { return Ok(None) };
        let claimed = reserved_by(&found[1..]);
        Ok((lease.reserved != claimed).then(|| [lease.reserved.clone(), claimed]))
    }

    /// Returns the total that the task's claims have reserved from its lease.
    pub async fn reserved(&self) -> Result<Amounts, EngineError> {
        let steps = self.engine.claimed_steps(&self.task).await?;
        let keys: Vec<Key> = steps.into_iter().map(Key::Claim).collect();
        Ok(reserved_by(&read_found(self.engine, &self.task, &keys).await?))
    }
}

fn reserved_by(claims: &[FoundRecord]) -> Amounts {
    let mut reserved = Amounts::default();
    for found in claims {
        if let Some(Record::Claim(claim)) = found.record() {
            reserved.add(&claim.reserved);
        }
    }
    reserved
}

fn is_absent(found: &FoundRecord) -> bool {
    matches!(found.content, Ok(None))
}
