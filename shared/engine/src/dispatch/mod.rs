//! Gets ready steps to workers. The built-in worker and the API, on behalf of SDK workers, use the
//! same path.
//!
//! ```text
//! step queue ──▶ feed of a worker ──▶ free slot ──▶ claim ──▶ run ──▶ result stored ──▶ ack
//!                  ▲        │ the worker cannot run the step
//!                  │        ▼
//!               backlog ◀── referral to every process
//!                  ▲
//!                  └── scan of the ready index, for steps without a message
//! ```
//!
//! Messages, referrals and backlog entries are hints. Only a claim in the store starts a step.

mod attempts;
mod backlog;
pub mod claims;
mod consumer;
pub mod disconnects;
mod feed;
mod polling;
mod ranking;
mod ready_step;
mod recovery;
mod referrals;
pub mod registry;
mod scan;
mod worker;

use std::sync::{Arc, OnceLock};

use standfast_domain::ids::{StepId, TaskId};
use tokio_util::task::AbortOnDropHandle;

use self::backlog::Backlogs;
pub use self::feed::{Feed, FeedSettings};
pub use self::polling::Poll;
use self::polling::Pollers;
pub use self::recovery::ConnectionClaims;
pub use self::worker::{Assignment, Claimant, DeliveryGauges, Finished, Worker};
use crate::Engine;
use crate::dispatch::claims::ClaimService;
use crate::dispatch::registry::WorkerRegistry;
use crate::ports::Topic;
use crate::runtime::broadcasts;
use crate::runtime::cancel_notices::{CancelListener, CancelNoticeDispatcher};

/// The dispatch state that the workers of one process share.
pub struct Dispatcher {
    claims: Arc<ClaimService>,
    registry: Arc<WorkerRegistry>,
    /// Names this process's queues on the broker.
    name: String,
    backlogs: Arc<Backlogs>,
    pollers: Pollers,
    cancel_notices: Arc<CancelNoticeDispatcher>,
    listeners: OnceLock<[AbortOnDropHandle<()>; 2]>,
}

impl Dispatcher {
    /// Creates a dispatcher. `name` must be unique in the installation.
    pub fn new(claims: Arc<ClaimService>, registry: Arc<WorkerRegistry>, name: String) -> Self {
        Self {
            claims,
            registry,
            name,
            backlogs: Arc::default(),
            pollers: Pollers::default(),
            cancel_notices: Arc::default(),
            listeners: OnceLock::new(),
        }
    }

    /// Listens for notices that an attempt may have been cancelled.
    pub fn cancel_listener(
        &self,
        task: &TaskId,
        step: &StepId,
        attempt: u32,
    ) -> CancelListener<'_> {
        self.listen();
        self.cancel_notices.listen(task, step, attempt)
    }

    /// Subscribes to broadcasts on first use, so that an API without workers receives none.
    fn listen(&self) {
        self.listeners.get_or_init(|| {
            let (broker, name) = (&self.engine().core.broker, &self.name);
            let (notices, backlogs) = (self.cancel_notices.clone(), self.backlogs.clone());
            [
                broadcasts::listen(broker, Topic::Cancellations, name, move |body| {
                    notices.dispatch(body);
                }),
                broadcasts::listen(broker, Topic::Referrals, name, move |body| {
                    backlogs.receive_referral(body);
                }),
            ]
        });
    }

    fn engine(&self) -> &Engine {
        self.claims.engine()
    }
}
