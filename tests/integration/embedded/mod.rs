//! Task behaviour on redb and the in-process broker.

mod archive;
mod attempts;
mod cancellation;
mod child_reruns;
mod children;
mod commit_limits;
mod effects;
mod failures;
mod flow;
mod migration;
mod parent_close;
mod retention;
mod store_faults;
mod submissions;
mod webhooks;
