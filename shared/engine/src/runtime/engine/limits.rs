//! Connects limits with the tasks that wait for them.
//!
//! A step acquires its limits first, and then stores its claim with the permit. A slot is freed
//! only when that claim has ended or the permit is revoked, so a crash frees it late, never early.
//! A function's task stores the permit instead, and keeps the slot until it ends.

use async_recursion::async_recursion as boxed;
use futures::future::try_join_all;
use standfast_domain::commit::IndexScope;
use standfast_domain::error::CommandRejection;
use standfast_domain::flow::{
    Limit, LimitId, LimitKind, Permit, PermitRequest, Slot, Terms, Ticket, Upkeep,
};
use standfast_domain::ids::{Partition, Principal, TaskId};
use standfast_domain::rules::Command;
use standfast_domain::rules::flow::{FlowCommand, waiting_for};
use standfast_domain::state::index::time_key;
use standfast_domain::state::record::{Header, Key, Record, StepStatus};
use standfast_domain::state::view::{Attempt, View};
use standfast_domain::time::Span;

use super::Engine;
use crate::ports::crash;
use crate::ports::{BATCH_MAX, IndexRange, READ_RETRY_TIMEOUT};
use crate::runtime::core::limiter::{LIMITS, LimitOperation, load_request, parse_limit_member};
use crate::runtime::versioned;
use crate::{EngineError, ExecutionResult};

/// A limit and its current state.
#[derive(Clone, Debug)]
pub struct LimitStatus {
    pub id: LimitId,
    pub limit: Limit,
}

impl Engine {
    /// Acquires a permit for a step's limits, or queues the step on one and returns `Throttled`.
    pub(crate) async fn acquire_permit(
        &self,
        request: PermitRequest,
    ) -> Result<Permit, EngineError> {
        let PermitRequest { ticket, rank, resumed_by, held, may_borrow, limits } = request;
        let throttled = CommandRejection::Throttled(ticket.step.clone());
        let limits = match limits {
            Ok(limits) => limits,
            Err(message) => {
                let task = ticket.task.clone();
                self.execute_flow(&task, FlowCommand::FailLimits(ticket, message), Vec::new())
                    .await?;
                return Err(throttled.into());
            }
        };
        let mut permit =
            Permit { attempt: ticket.attempt, turn: ticket.turn, limits: Vec::new(), once: None };
        let may_borrow = may_borrow && limits.iter().any(|it| it.id.kind == LimitKind::Concurrency);
        let above = if may_borrow { self.slots_above(&ticket).await? } else { Vec::new() };
        for mut request in limits {
            request.borrow_from(&above);
            let id = request.id.clone();
            if held.contains(&id) {
                permit.limits.push(id);
                continue;
            }
            let is_resumed = resumed_by.as_ref() == Some(&id);
            let acquire =
                LimitOperation::Acquire(ticket.clone(), rank.clone(), is_resumed, request);
            match self.core.limiter.call(id.clone(), acquire).await? {
                Some(delay) if delay.is_zero() => {}
                Some(delay) => self.clock().sleep(delay).await,
                None => {
                    crash::point("limit.queued");
                    let throttle = FlowCommand::Throttle(ticket.clone(), id);
                    let wants = vec![Key::Step(ticket.step.clone())];
                    let view = self.execute_flow(&ticket.task, throttle, wants).await?.records;
                    // Whichever worker throttled the step, its turn ends before it can be claimed.
                    let is_fenced =
                        view.step(&ticket.step).is_ok_and(|state| state.throttled_by().is_some());
                    match permit.limit(LimitKind::Concurrency) {
                        Some(held) if is_fenced => self.free_slot(held, &ticket),
                        Some(held) => self.revoke_permit(held, &ticket).await?,
                        None => {}
                    }
                    return Err(throttled.into());
                }
            }
            permit.limits.push(id);
        }
        crash::point("limit.acquired");
        Ok(permit)
    }

    /// Returns the slots of the functions that wait for a step, outermost first.
    async fn slots_above(&self, ticket: &Ticket) -> Result<Vec<Slot>, EngineError> {
        let (mut slots, mut next) = (Vec::new(), Some((ticket.task.clone(), ticket.step.clone())));
        while let Some((task, step)) = next {
            let waiting = match self.query(&task, |view| waiting_for(view, &step)).await {
                Err(error) if error.is_not_found() => break,
                found => found?,
            };
            slots.splice(..0, waiting.slots);
            next = waiting.parent;
        }
        Ok(slots)
    }

    /// Returns true if a ticket's task, or a later generation, keeps its slot.
    async fn is_kept(&self, limit: &LimitId, ticket: &Ticket) -> Result<bool, EngineError> {
        let header = self.read_header(&ticket.task).await?;
        if header.as_ref().is_some_and(|it| keeps(it, limit, ticket)) {
            return Ok(true);
        }
        let known = match (header, &ticket.chain) {
            (Some(header), _) => Some((&ticket.task, header)),
            (None, Some(first)) => self.read_header(first).await?.map(|it| (first, it)),
            (None, None) => None,
        };
        let Some((task, header)) = known else { return Ok(false) };
        Ok(keeps(&self.latest_generation(task, &header).await?.1, limit, ticket))
    }

    /// Frees a ticket's slot, unless its attempt or task has it. The permit is unusable afterwards.
    pub(crate) async fn revoke_permit(
        &self,
        limit: &LimitId,
        ticket: &Ticket,
    ) -> Result<(), EngineError> {
        let view = self.unthrottle(ticket).await?;
        let claim = view.as_ref().and_then(|view| view.claim(&ticket.step).ok().flatten());
        if claim.is_none_or(|claim| claim.attempt != ticket.attempt)
            && !self.is_kept(limit, ticket).await?
        {
            self.free_slot(limit, ticket);
        }
        Ok(())
    }

    fn free_slot(&self, limit: &LimitId, ticket: &Ticket) {
        self.core.limiter.send(limit.clone(), LimitOperation::Release(ticket.clone(), false));
    }

    /// Returns a woken step to its queue. If it cannot start, its turn goes to the next waiter.
    pub(super) async fn wake_waiter(
        &self,
        limit: &LimitId,
        ticket: &Ticket,
    ) -> Result<(), EngineError> {
        crash::point("limit.woken");
        let can_start = self.unthrottle(ticket).await?.is_some_and(|view| {
            let is_open =
                view.gate().is_ok_and(|gate| gate.holds.is_empty() && !gate.paused_by_ancestor);
            let is_ready = view.step(&ticket.step).is_ok_and(|state| {
                matches!(state.status, StepStatus::Ready { .. })
                    && (state.attempt, state.turn()) == (ticket.attempt, ticket.turn + 1)
                    && state.throttled_by().is_none()
            });
            is_open && is_ready && view.claim(&ticket.step).is_ok_and(|claim| claim.is_none())
        });
        if !can_start {
            self.core.limiter.send(limit.clone(), LimitOperation::Forget(ticket.clone(), true));
        }
        Ok(())
    }

    /// Ends a ticket's turn. Returns the step's records, unless its task is gone.
    async fn unthrottle(&self, ticket: &Ticket) -> Result<Option<View>, EngineError> {
        let wants =
            vec![Key::Gate, Key::Step(ticket.step.clone()), Key::Claim(ticket.step.clone())];
        match self.execute_flow(&ticket.task, FlowCommand::Unthrottle(ticket.clone()), wants).await
        {
            Ok(done) => Ok(Some(done.records)),
            Err(error) if error.is_not_found() => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// Repairs the leftovers of a crash: slots without a holder, and steps that were never woken.
    pub async fn check_holders(&self, limit: &LimitId, upkeep: &Upkeep) -> Result<(), EngineError> {
        let key = |ticket: &Ticket| (ticket.task.clone(), Key::Claim(ticket.step.clone()));
        let claims = self.read_each(&Vec::from_iter(upkeep.holders.iter().map(key))).await?;
        let unclaimed = upkeep.holders.iter().zip(claims).filter(|(ticket, claim)| {
            !matches!(claim, Some(Record::Claim(claim)) if claim.attempt == ticket.attempt)
        });
        let unclaimed = Vec::from_iter(unclaimed.map(|(ticket, _)| ticket));
        let keys = Vec::from_iter(unclaimed.iter().map(|it| (it.task.clone(), Key::Header)));
        let mut revoked = Vec::new();
        for (ticket, header) in unclaimed.into_iter().zip(self.read_each(&keys).await?) {
            if !matches!(header, Some(Record::Header(header)) if keeps(&header, limit, ticket)) {
                revoked.push(self.revoke_permit(limit, ticket));
            }
        }
        try_join_all(revoked).await?;
        for ticket in &upkeep.overdue {
            self.unthrottle(ticket).await?;
            self.core.limiter.send(limit.clone(), LimitOperation::Forget(ticket.clone(), false));
        }
        Ok(())
    }

    /// Delays the steps that share a running attempt's rate limit.
    pub(crate) async fn back_off(
        &self,
        task: &TaskId,
        at: &Attempt,
        delay: Span,
    ) -> Result<(), EngineError> {
        if let Some(claim) = self.read_claim(task, &at.step).await?
            && (claim.attempt, &claim.worker) == (at.attempt, &at.worker)
            && let Some(limit) = claim.permit.as_ref().and_then(|it| it.limit(LimitKind::Rate))
        {
            self.core.limiter.call(limit.clone(), LimitOperation::BackOff(delay)).await?;
        }
        Ok(())
    }

    pub(super) async fn execute_flow(
        &self,
        task: &TaskId,
        command: FlowCommand,
        wants: Vec<Key>,
    ) -> Result<ExecutionResult, EngineError> {
        self.execute(task, Command::Flow(Box::new(command)), Principal::system(), wants).await
    }

    /// Checks the limits of some partitions that are due.
    #[boxed]
    pub async fn check_limits(&self, partitions: &[Partition]) -> Result<(), EngineError> {
        let before = Some(time_key(self.now().await?.after(Span(1))));
        let due = |partition: &Partition| IndexRange {
            before: before.clone(),
            ..IndexRange::first_page(*partition, LIMITS)
        };
        let pages = self.store().poll_ranges(&Vec::from_iter(partitions.iter().map(due))).await?;
        let ids = pages.iter().flatten().filter_map(|member| parse_limit_member(member));
        let checks: Vec<_> =
            ids.map(|id| self.core.limiter.call(id, LimitOperation::Check)).collect();
        futures::future::join_all(checks).await.into_iter().try_for_each(|result| result.map(drop))
    }

    /// Sets or removes an operator's terms for a limit.
    pub async fn override_limit(
        &self,
        id: LimitId,
        terms: Option<Terms>,
    ) -> Result<(), EngineError> {
        self.core.limiter.call(id, LimitOperation::Override(terms)).await.map(drop)
    }

    /// Reads limits, and omits those that are not in use.
    pub async fn read_limits(&self, ids: &[LimitId]) -> Result<Vec<LimitStatus>, EngineError> {
        let mut found = Vec::new();
        for part in ids.chunks(BATCH_MAX) {
            let loads: Vec<_> = part.iter().map(load_request).collect();
            let records = self.core.load(&loads, READ_RETRY_TIMEOUT).await?;
            for (id, stored) in part.iter().zip(records.into_iter().flatten()) {
                let limit =
                    stored.map(|it| versioned::decode(&id.field(), &it.bytes)).transpose()?;
                found.extend(limit.map(|limit| LimitStatus { id: id.clone(), limit }));
            }
        }
        Ok(found)
    }

    /// Returns the number of limits in use, and up to 500 of each partition.
    #[boxed]
    pub async fn list_limits(&self) -> Result<(u64, Vec<LimitStatus>), EngineError> {
        let pages: Vec<_> = Partition::all().map(|it| IndexRange::first_page(it, LIMITS)).collect();
        let members = self.store().read_ranges(&pages).await?;
        let ids = Vec::from_iter(members.iter().flatten().filter_map(|it| parse_limit_member(it)));
        let index = |partition| (IndexScope::Partition(partition), LIMITS.to_owned());
        let counts =
            self.store().count_entries(&Vec::from_iter(Partition::all().map(index))).await?;
        Ok((counts.iter().sum(), self.read_limits(&ids).await?))
    }
}

fn keeps(header: &Header, limit: &LimitId, ticket: &Ticket) -> bool {
    header.slots().any(|slot| slot.limit == *limit && slot.ticket == *ticket)
}
