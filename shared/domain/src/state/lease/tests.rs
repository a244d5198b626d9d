//! Tests of lease limits.

use serde_json::json;

use super::*;
use crate::amounts::USD;
use crate::plan::StepPlan;

fn meter(name: &str) -> Meter {
    Meter::new(name).unwrap()
}

fn state(meter_name: &str, limit: Limit) -> LeaseState {
    let terms = Lease { limits: [(meter(meter_name), limit)].into(), ..Lease::default() };
    LeaseState { terms, ..LeaseState::default() }
}

fn need(estimate: u64) -> Need {
    let estimate = [(meter(USD), estimate)].into();
    Need { estimate, is_open: true, span: Span::from_secs(60) }
}

/// A need without an estimate.
fn open() -> Need {
    Need { estimate: BTreeMap::new(), ..need(0) }
}

/// Reserves as a claim does.
fn claim(state: &mut LeaseState, need: &Need) -> Option<Amounts> {
    let Allowance::Granted(reserved) = state.allowance(need) else { return None };
    state.reserved.add(&reserved);
    Some(reserved)
}

#[test]
fn attempts_that_start_at_once_stay_within_the_limit() {
    let mut state = state(USD, Limit::of(500_000));
    let first = claim(&mut state, &need(400_000)).unwrap();
    assert_eq!(state.allowance(&need(400_000)), Allowance::Wait(meter(USD)));
    state.settle(&first, &Amounts::of(USD, 50_000));
    let second = claim(&mut state, &need(400_000)).unwrap();
    state.settle(&second, &second);
    let Allowance::Exceeded(excess) = state.allowance(&need(400_000)) else { panic!("{state:?}") };
    assert_eq!((excess.spent, excess.needed, excess.asks), (450_000, 850_000, false));
    assert!(state.reserved.is_empty());
}

#[test]
fn without_an_estimate_an_attempt_reserves_what_is_left() {
    let mut state = state(USD, Limit::of(500_000));
    let all = claim(&mut state, &open()).unwrap();
    assert_eq!(all, Amounts::of(USD, 500_000));
    assert_eq!(state.allowance(&open()), Allowance::Wait(meter(USD)));
    for free in [need(0), Need { is_open: false, ..open() }] {
        assert_eq!(state.allowance(&free), Allowance::Granted(Amounts::default()));
    }
}

#[test]
fn a_zero_limit_allows_only_free_attempts() {
    let state = state(USD, Limit::of(0));
    assert!(matches!(state.allowance(&open()), Allowance::Exceeded(_)));
    assert!(matches!(state.allowance(&need(1)), Allowance::Exceeded(_)));
    assert!(matches!(state.allowance(&need(0)), Allowance::Granted(_)));
}

#[test]
fn the_ask_threshold_needs_one_confirmation() {
    let asks = Limit { ask: Some(100_000), ..Limit::of(500_000) };
    let mut state = state(USD, asks);
    let Allowance::Exceeded(excess) = state.allowance(&need(200_000)) else { panic!("{state:?}") };
    assert!(excess.asks);
    let granted = asks.granted(excess.needed);
    assert_eq!((granted.ask, granted.limit), (None, Some(500_000)));
    state.terms.limits.insert(meter(USD), granted);
    assert!(claim(&mut state, &need(200_000)).is_some());
}

#[test]
fn a_grant_adds_the_original_limit_and_covers_the_need() {
    assert_eq!(Limit::of(0).granted(0).limit, Some(ONE), "a grant always raises the limit");
    assert_eq!(Limit::of(500_000).granted(600_000).limit, Some(1_000_000));
    assert_eq!(Limit::of(2 * ONE).granted(0).limit, Some(4 * ONE));
    assert_eq!(Limit::of(2 * ONE).granted(9 * ONE).limit, Some(9 * ONE));
}

#[test]
fn seconds_bound_the_time_of_an_attempt() {
    let mut state = state(SECONDS, Limit::of(90 * ONE));
    assert_eq!(claim(&mut state, &need(0)), Some(Amounts::of(SECONDS, 60 * ONE)));
    assert_eq!(claim(&mut state, &need(0)), Some(Amounts::of(SECONDS, 30 * ONE)));
    assert_eq!(state.allowance(&need(0)), Allowance::Wait(meter(SECONDS)));
}

#[test]
fn repeated_calls_exceed_the_repeats_limit() {
    let mut state = state(REPEATS, Limit::of(2 * ONE));
    for _ in 0..2 {
        assert_eq!(state.repeats_exceeded("a"), None);
        state.count_call("a");
    }
    assert!(state.repeats_exceeded("a").is_some());
    (0..2 * CALLS_MAX).for_each(|other| state.count_call(&other.to_string()));
    assert!(state.repeats_exceeded("a").is_some(), "only the least frequent calls are evicted");
    assert!(state.calls.len() <= CALLS_MAX);
}

fn tools(names: &[&str]) -> Lease {
    let tools = names.iter().map(|name| ToolPattern::parse(name).unwrap()).collect();
    Lease { tools: Some(tools), ..Lease::default() }
}

fn step(uses: &str, queue: &str) -> StepPlan {
    let plan = json!({"kind": "k", "steps": [{"id": "a", "uses": uses, "queue": queue}]});
    crate::plan::read::read(&plan).into_plan().unwrap().steps.remove(0)
}

#[test]
fn tools_are_handlers_and_queues() {
    let lease = tools(&["exec", "search.*", "queue:gpu"]);
    assert_eq!(lease.violation(&step("search.web", "gpu")), None);
    assert!(lease.violation(&step("shell", "gpu")).unwrap().contains("handler `shell`"));
    assert!(lease.violation(&step("exec", "default")).unwrap().contains("queue `default`"));
    assert_eq!(tools(&["exec"]).violation(&step("exec", "any")), None, "queues are unrestricted");
    let mut wider = lease.clone();
    wider.allow(&step("shell", "default"));
    assert_eq!(wider.violation(&step("shell", "default")), None);
    assert!(wider.violation(&step("other", "default")).is_some(), "other handlers stay forbidden");
    for wrong in ["", "queue:", "a b", "*x", "queue:*x"] {
        assert_eq!(ToolPattern::parse(wrong), None, "{wrong}");
    }
}

#[test]
fn beyond_names_the_term_that_is_wider() {
    let most = Lease {
        ends_at: Some(Time(100)),
        effects: Some([EffectClass::Idempotent].into()),
        limits: [(meter(USD), Limit::of(10))].into(),
        ..tools(&["search.*"])
    };
    assert_eq!(most.beyond(&most), None);
    assert_eq!(most.beyond(&Lease::default()), None);
    let beyond = |lease: Lease| lease.beyond(&most).unwrap();
    assert_eq!(beyond(Lease { ends_at: None, ..most.clone() }), "for");
    assert_eq!(beyond(Lease { tools: tools(&["*"]).tools, ..most.clone() }), "tools");
    assert_eq!(beyond(Lease { effects: None, ..most.clone() }), "effects");
    assert_eq!(beyond(Lease { limits: BTreeMap::new(), ..most.clone() }), "limits/usd");
    let narrower = Lease { tools: tools(&["search.web"]).tools, ..most.clone() };
    assert_eq!(narrower.beyond(&most), None);
}
