//! The contract of the `Store` port, tested on Redis, redb and the simulator's in-memory store.

mod cases;
mod property;
mod redb_only;
mod redis_only;
mod support;
mod topologies;
mod transfer;

macro_rules! each {
    ($($case:ident)*) => {
        /// Runs all cases, each under a new prefix.
        async fn run_all_cases(url: &str) {
            $(let mut options = standfast_stores::redis::RedisOptions::new(url);
            options.prefix = uuid::Uuid::new_v4().simple().to_string();
            let store = standfast_stores::redis::RedisStore::connect(&options).await.unwrap();
            Box::pin(cases::$case(&store)).await;)*
        }

        mod redis_store {
            $(#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
            async fn $case() {
                let place = super::support::StoreUnderTest::redis();
                super::cases::$case(&*place.open().await).await;
            })*
        }

        mod memory_store {
            $(#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
            async fn $case() {
                let place = super::support::StoreUnderTest::Memory;
                super::cases::$case(&*place.open().await).await;
            })*
        }

        mod redb_store {
            $(#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
            async fn $case() {
                let place = super::support::StoreUnderTest::redb();
                super::cases::$case(&*place.open().await).await;
            })*
        }
    };
}

each! {
    guards_hold_for_the_version_read_and_no_other
    a_guard_over_another_task_of_the_partition_holds_too
    a_guarded_record_of_another_task_is_replaced_atomically
    a_refused_commit_writes_nothing_even_amid_a_batch
    a_later_commit_of_a_batch_sees_the_earlier_ones
    a_repeat_with_events_is_applied_once_also_after_later_commits
    a_repeat_without_events_is_applied_once
    a_commit_that_only_removes_is_judged_anew
    events_with_a_gap_or_an_overlap_are_refused
    events_come_in_pages
    indexes_are_walked_in_byte_order_both_ways
    index_changes_may_be_repeated_and_are_counted
    any_bytes_come_back_as_they_were
    a_commit_may_be_as_large_as_a_batch
    many_commits_in_one_call_are_all_answered
    a_refusal_gives_the_records_as_they_are
    of_a_hundred_writers_exactly_one_wins_each_round
    an_erased_task_leaves_nothing_and_others_alone
    a_scope_is_replaced_with_its_versions_if_the_guard_holds
    time_never_goes_back
    a_removal_leaves_other_fields_alone
    scopes_and_homes_are_apart
    absent_things_are_empty
    health_names_the_product
}
