//! Task lifecycle tests on an in-memory store. Each is a scenario for one rule.

mod approval_requests;
mod attempts;
mod callbacks;
mod children;
mod effects;
mod endings;
mod forks;
mod functions;
mod hand_over;
mod leases;
mod model;
mod pauses;
mod rewinds;
mod scenarios;
mod signals;
mod stop_plans;
mod stops;
mod suspension;
mod taking;
