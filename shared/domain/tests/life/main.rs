//! Whole lives of tasks on a model of the store: scenarios of one rule each, and properties of
//! all plans under all schedules.

mod asks;
mod attempts;
mod children;
mod effects;
mod endings;
mod forks;
mod hand_over;
mod leases;
mod model;
mod pauses;
mod properties;
mod rewinds;
mod scenarios;
mod signals;
mod stop_plans;
mod stops;
mod suspension;
mod taking;
