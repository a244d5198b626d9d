//! Commands that inspect tasks, queues and workers.

pub mod artifacts;
pub mod check;
pub mod checkpoints;
pub mod children;
pub mod cost;
pub mod effects;
pub mod events;
pub mod explain;
pub mod inbox;
pub mod list;
pub mod logs;
pub mod queues;
pub mod report;
pub mod signals;
pub mod status;
pub mod steps;
pub mod workers;
