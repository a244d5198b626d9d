//! Scales tests to the kind of run. `./tests/run --long` uses more seeds, kills and repetitions.

/// Returns whether `STANDFAST_TEST_LONG` is set.
pub fn is_long() -> bool {
    std::env::var_os("STANDFAST_TEST_LONG").is_some_and(|value| !value.is_empty())
}

/// Selects a value for the default run or the long run.
pub fn default_or_long<T>(default: T, long: T) -> T {
    if is_long() { long } else { default }
}

/// Returns `STANDFAST_TEST_REPEATS`, or `few` if it is not set.
pub fn repeat_count(few: u64) -> u64 {
    std::env::var("STANDFAST_TEST_REPEATS").ok().and_then(|text| text.parse().ok()).unwrap_or(few)
}
