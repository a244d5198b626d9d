//! Input shorthands and JSON output.

use super::*;

#[tokio::test]
async fn numbers_and_booleans_become_arguments_and_variables() {
    let input = json!({
        "command": ["sh", "-c", "echo $0 $1 $N; exit 3", 1.5, true],
        "env": { "N": 7 },
        "expect_exit": 3,
    });
    let output = succeeded(exec().run(job(directory().path(), input)).await).output;
    assert_eq!(output["stdout"], "1.5 true 7");
}

#[tokio::test]
async fn json_output_may_start_with_a_byte_order_mark() {
    let input = json!({ "command": ["echo", "\u{feff}[1]"], "output": "json" });
    let output = succeeded(exec().run(job(directory().path(), input)).await).output;
    assert_eq!(output["stdout"], json!([1]));
}

#[tokio::test]
async fn a_json_error_does_not_quote_part_of_a_secret() {
    let word = "x".repeat(33) + "${{ secrets.TOKEN }}";
    let input = json!({ "command": ["echo", word], "output": "json" });
    let report = exec().run(job(directory().path(), input)).await;
    let failure = failed(report, HandlerFailureClass::Permanent, "not valid JSON");
    assert!(!failure.message.contains("hun"), "{}", failure.message);
}
