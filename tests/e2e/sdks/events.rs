//! Triggers, webhooks, mailboxes and conversations on Redis and RabbitMQ. See `e2e/events`.

use std::path::Path;

use standfast_tests::binary::binary_path;
use standfast_tests::processes::{output_text, python_with_pika};

/// The tests read `STANDFAST_TEST_LONG` and `STANDFAST_TEST_SEED` themselves.
fn run(selection: &[&str]) {
    let mut python = python_with_pika();
    python.current_dir(Path::new(env!("CARGO_MANIFEST_DIR")).join("e2e/events"));
    python.env("STANDFAST_TEST_BINARY", binary_path()).args(["-B", "-m", "pytest", "-q"]);
    let output = python.args(selection).output().unwrap();
    assert!(output.status.success(), "{}", output_text(&output));
}

#[test]
fn the_orders_example_ships_an_order() {
    run(&["test_example.py"]);
}

#[test]
fn triggers_read_the_events_of_real_producers() {
    run(&["test_triggers.py"]);
}

#[test]
fn inbound_webhooks_verify_real_signatures() {
    run(&["test_webhooks.py"]);
}

#[test]
fn mailboxes_keep_the_order_of_amqp_messages() {
    run(&["test_mailboxes.py"]);
}

#[test]
fn compressed_functions_behave_as_before() {
    run(&["test_compression.py"]);
}

#[test]
fn events_survive_failovers_and_crash_points() {
    run(&["test_failover.py"]);
}

#[test]
fn stressed_conversations_consume_each_message_once() {
    run(&["test_stress.py", "-k", "test_conversations"]);
}

#[test]
fn stressed_orders_are_paid_once() {
    run(&["test_stress.py", "-k", "test_orders"]);
}
