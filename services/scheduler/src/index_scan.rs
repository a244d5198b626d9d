//! Walks an index over partitions, past entries that are not for now.

use standfast_domain::ids::Partition;
use standfast_engine::ports::{BATCH_MAX, IndexRange};
use standfast_engine::{Engine, EngineError};

/// Reads entries of an index in order until each partition has given `enough` that pass `want`
/// or has no more. So entries that only wait at the front never hide those behind them.
pub(crate) async fn until_enough(
    engine: &Engine,
    partitions: Vec<Partition>,
    index: &str,
    before: Option<String>,
    enough: usize,
    want: impl Fn(&String) -> bool,
) -> Result<Vec<String>, EngineError> {
    let limit = enough.min(BATCH_MAX);
    let range = |partition| IndexRange {
        before: before.clone(),
        limit,
        ..IndexRange::first_page(partition, index)
    };
    let mut open: Vec<(usize, IndexRange)> =
        partitions.into_iter().map(|partition| (0, range(partition))).collect();
    let mut wanted = Vec::new();
    while !open.is_empty() {
        let ranges: Vec<IndexRange> = open.iter().map(|(_, range)| range.clone()).collect();
        let pages = engine.store().poll_ranges(&ranges).await?;
        let mut next = Vec::new();
        for ((found, range), page) in open.into_iter().zip(pages) {
            let rest = range.next_page(&page);
            let before = wanted.len();
            wanted.extend(page.into_iter().filter(&want));
            let found = found + wanted.len() - before;
            next.extend(rest.filter(|_| found < enough).map(|rest| (found, rest)));
        }
        open = next;
    }
    Ok(wanted)
}
