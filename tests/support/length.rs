//! How long a run is wanted. The daily run takes a share of each long series: some seeds, kills
//! and settings. `./tests/run --long` takes all of them.

/// True if a long run is wanted: `STANDFAST_TEST_LONG` is set.
pub fn is_long() -> bool {
    std::env::var_os("STANDFAST_TEST_LONG").is_some_and(|value| !value.is_empty())
}

/// Gives what the daily run takes, or what a long one does.
pub fn daily_or_long<T>(daily: T, long: T) -> T {
    if is_long() { long } else { daily }
}

/// How often a test repeats itself: `STANDFAST_TEST_REPEATS`, else few.
pub fn repeat_count(few: u64) -> u64 {
    std::env::var("STANDFAST_TEST_REPEATS").ok().and_then(|text| text.parse().ok()).unwrap_or(few)
}
