//! Sets and renews the budgets of tenants.
//!
//! A budget is a lease under the tenant's ID, in which the claims of its tasks reserve. Its timer
//! stays due from a change until the held tasks are released, so a crash in between loses nothing.

use async_recursion::async_recursion as boxed;
use standfast_domain::commit::{IndexChange, Scope};
use standfast_domain::ids::{Principal, TaskId, Tenant};
use standfast_domain::plan::tenant_budget::{BudgetPeriod, BudgetTerms};
use standfast_domain::rules::{Command, TimerKind, TreeCommand};
use standfast_domain::state::index::{TIMERS, TimerEntry};
use standfast_domain::state::lease::LeaseState;
use standfast_domain::state::record::{Header, Key, Record};
use standfast_domain::time::Time;

use crate::runtime::versioned;
use crate::{Engine, EngineError, retry_on_conflict};

const PERIOD: &str = "period";

#[derive(Clone, Debug, Default, PartialEq)]
pub struct TenantBudget {
    /// `None` if the tenant has no budget.
    pub period: Option<BudgetPeriod>,
    pub lease: LeaseState,
}

impl Engine {
    #[boxed]
    pub async fn tenant_budget(&self, tenant: &Tenant) -> Result<TenantBudget, EngineError> {
        let scope = Scope::Task(tenant.id());
        let (period, _) = self.load_shared(scope.clone(), PERIOD).await?;
        let (lease, _) = self.load_shared(scope, &Key::Lease.field()).await?;
        Ok(TenantBudget { period, lease: lease.unwrap_or_default() })
    }

    /// Sets or removes a budget. Idempotent.
    #[boxed]
    pub async fn set_tenant_budget(
        &self,
        tenant: &Tenant,
        terms: &BudgetTerms,
    ) -> Result<TenantBudget, EngineError> {
        let id = tenant.id();
        let set = |it: &mut TenantBudget, now| {
            let per = it.period.as_ref().map(|period| period.per);
            if it.lease.terms.limits != terms.limits || per.is_some_and(|per| per != terms.per) {
                it.period = Some(BudgetPeriod::set(it.period.as_ref(), terms, &mut it.lease, now));
            }
        };
        self.change_budget(&id, &set).await?;
        self.advance_budget(&id).await
    }

    /// Begins a new period if one is due, and releases the tasks that wait for a change.
    #[boxed]
    pub async fn advance_budget(&self, id: &TaskId) -> Result<TenantBudget, EngineError> {
        let budget = self.change_budget(id, &|_, _| {}).await?;
        if budget.period.as_ref().is_none_or(|it| it.changed_at.is_none()) {
            return Ok(budget);
        }
        self.release_tasks_of(id).await?;
        let finish = |it: &mut TenantBudget, _| {
            if it.period == budget.period {
                it.period.iter_mut().for_each(|period| period.changed_at = None);
                it.period.take_if(|_| it.lease.terms.limits.is_empty());
            }
        };
        self.change_budget(id, &finish).await
    }

    async fn release_tasks_of(&self, id: &TaskId) -> Result<(), EngineError> {
        let held = self.held_tasks(&[id.partition()]).await?;
        let is_own = |header: &Header| header.tenant_budget.as_ref() == Some(id);
        for (task, _) in self.tasks_where(Vec::from_iter(held), is_own).await? {
            let command = Command::Tree(TreeCommand::FollowTenantBudget);
            match self.execute(&task, command, Principal::system(), Vec::new()).await {
                Err(error) if !error.is_not_found() => return Err(error),
                Ok(_) | Err(_) => {}
            }
        }
        Ok(())
    }

    async fn change_budget(
        &self,
        id: &TaskId,
        change: &(dyn Fn(&mut TenantBudget, Time) + Sync),
    ) -> Result<TenantBudget, EngineError> {
        let (scope, field) = (Scope::Task(id.clone()), Key::Lease.field());
        let timer = |it: &TenantBudget| {
            let due = it.period.as_ref()?.due();
            let kind = TimerKind::TenantBudget;
            Some((TIMERS, TimerEntry { due, task: id.clone(), step: None, kind }.member()))
        };
        retry_on_conflict(|| async {
            let (period, period_version) = self.load_shared(scope.clone(), PERIOD).await?;
            let (lease, lease_version) = self.load_shared(scope.clone(), &field).await?;
            let old = TenantBudget { period, lease: lease.unwrap_or_default() };
            let (mut new, now) = (old.clone(), self.now().await?);
            new.period.iter_mut().for_each(|period| period.renew(&mut new.lease, now));
            change(&mut new, now);
            if new == old {
                return Ok(Some(new));
            }
            let mut commit = self.new_commit(scope.clone()).guard(PERIOD, period_version);
            let period = new.period.as_ref().map(versioned::encode);
            commit.writes.push((PERIOD.to_owned(), period));
            if new.lease != old.lease {
                let lease = Some(Box::new(new.lease.clone())).filter(|it| *it != Box::default());
                commit = commit.guard(&*field, lease_version);
                commit.writes.push((field.clone(), lease.map(|it| Record::Lease(it).encode())));
            }
            if timer(&old) != timer(&new) {
                commit.indexes.extend(timer(&old).map(IndexChange::remove));
                commit.indexes.extend(timer(&new).map(IndexChange::add));
            }
            commit.may_exceed_limit = true;
            Ok(self.commit_raw(commit).await?.then_some(new))
        })
        .await
    }
}
