//! What is told of expressions before anything has run.

use serde_json::{Value, json};
use standfast_expressions::{Analyzer, ConditionAnalysis, Expression, InputAnalysis, KnownValues};

fn known(input: &Value) -> KnownValues<'_> {
    KnownValues {
        input,
        input_may_change: false,
        statuses: &["succeeded", "failed", "skipped"],
        failure: &["step", "message"],
        effect: &["receipt"],
        each: &["value", "index"],
    }
}

fn task_input() -> Value {
    json!({"count": 20, "name": "ana", "on": true, "list": [1, 2], "map": {"a": 1}, "none": null})
}

fn parsed(text: &str) -> Expression {
    Expression::parse(text).unwrap_or_else(|fault| panic!("{text}: {fault}"))
}

fn condition(text: &str) -> ConditionAnalysis {
    Analyzer::new(known(&task_input())).condition(&parsed(text))
}

fn input(value: &Value) -> InputAnalysis {
    Analyzer::new(known(&task_input())).input(value, "/with")
}

#[test]
fn a_condition_that_may_hold_is_not_spoken_of() {
    for text in [
        "input.on",
        "steps.a.output.ok",
        "steps.a.output.n + 1 > input.count",
        "steps.a.status == 'succeeded' || steps.a.status in ['failed', 'skipped']",
        "has(input.nope) && input.nope > 1",
        "!has(input.nope) || input.nope > 1",
        "has(input.nope) ? input.nope : input.on",
        "failure == null || failure.step == 'a'",
        "failure == null ? false : failure.message.contains('x')",
        "has(steps.a.output) && steps.a.output.list.all(x, x.n > 0)",
        "artifacts['a/b'].bytes > 0 && artifacts['a/b'].sha256 != ''",
        "input.list.exists(x, x == 1) && input.map.all(key, key != 'b')",
        "steps.a.output[input.count] == steps.a.output[steps.a.output.at]",
        "size(steps.a.output.text.split(',')) > 1 && input.name.matches('^a')",
        "9223372036854775807 - artifacts['a/b'].bytes > 0",
        "{'a': 1}.a == 1 && [steps.a.output][0]",
    ] {
        let analysis = condition(text);
        assert_eq!((&analysis.fault, &analysis.warnings[..]), (&None, &[][..]), "{text}");
    }
}

#[test]
fn a_condition_that_can_only_fail_says_why() {
    for (text, part) in [
        ("input.count", "a condition expects a bool, found int"),
        ("steps.a.status", "a condition expects a bool, found string"),
        ("size(steps.a.output)", "a condition expects a bool, found int"),
        ("'x' + steps.a.output.name", "a condition expects a bool, found string"),
        ("steps.a.output.list.map(x, x.n)", "a condition expects a bool, found list"),
        ("steps.a.output.ok ? 1 : 2", "a condition expects a bool, found int"),
        ("input.nope == 1", "input has no field `nope`, it has count, list,"),
        ("input.map.b", "input.map has no field `b`, it has a"),
        ("input.list[2] == 1", "index 2 is out of range for input.list"),
        ("!input.name", "! expects a bool, found string"),
        ("'n = ' + input.count == steps.a.output", "string + int is not defined"),
        ("steps.a.status > 3", "string > int is not defined"),
        ("artifacts['a/b'].bytes.size() > 3", "size() expects a string, list or map, found int"),
        ("steps.a.status.all(x, x == 'a')", "all() expects a list or map, found string"),
        ("effect.recipt == 1", "effect has no field `recipt`, it has receipt"),
        ("failure.mesage == 'x'", "failure has no field `mesage`, it has message, step"),
        ("input.on && input.nope", "input has no field `nope`"),
    ] {
        let fault = condition(text).fault.unwrap_or_else(|| panic!("{text} has no fault"));
        assert!(fault.message.contains(part), "{text}: {fault}");
    }
}

#[test]
fn what_may_not_matter_is_a_doubt() {
    for text in [
        "steps.a.output.ok && input.nope",
        "steps.a.output.ok ? input.nope : true",
        "steps.a.output.list.exists(x, x == input.nope)",
    ] {
        let ConditionAnalysis { fault, warnings, is_never_true } = condition(text);
        assert_eq!((fault, warnings.len(), is_never_true), (None, 1, false), "{text}");
        assert!(warnings[0].message.contains("`nope`"), "{text}: {}", warnings[0]);
    }
}

#[test]
fn a_status_that_no_step_has_is_named() {
    for (text, is_never_true) in [
        ("steps.a.status == 'sucess'", true),
        ("'sucess' == steps.a.status", true),
        ("steps.a.status in ['sucess']", true),
        ("steps.a.status in ['sucess', 'failed']", false),
        ("steps.a.status != 'sucess'", false),
        ("steps.a.status == 'sucess' || steps.b.status == 'failed'", false),
    ] {
        let analysis = condition(text);
        let told: Vec<&str> = analysis.warnings.iter().map(|warning| &*warning.message).collect();
        let expected = "unknown step status `sucess`, expected one of succeeded, failed, skipped";
        assert_eq!((told, analysis.is_never_true), (vec![expected], is_never_true), "{text}");
    }
}

#[test]
fn an_input_that_may_change_keeps_its_fields_alone() {
    let told = |text: &str| {
        let input = task_input();
        let known = KnownValues { input_may_change: true, ..known(&input) };
        Analyzer::new(known).condition(&parsed(text)).fault.map(|fault| fault.message)
    };
    assert_eq!(told("input.count"), None);
    assert_eq!(told("input.map.b"), None);
    assert!(told("input.nope").is_some_and(|fault| fault.contains("no field `nope`")));
    assert_eq!(told("has(input.nope) && input.nope"), None);
}

#[test]
fn an_input_is_shown_as_it_may_be() {
    let with = json!({
        "known": "${{ input.count }}", "text": "n=${{ input.count }}", "status": "${{ steps.a.status }}",
        "number": ["${{ size(steps.a.output) }}"], "secret": "${{ secrets.A }} ${{ input.name }}",
    });
    let InputAnalysis { faults, warnings, examples } = input(&with);
    assert_eq!((faults, warnings), (vec![], vec![]));
    let example = |number: i32| {
        json!({
            "known": 20, "text": "n=20", "status": "${{ steps.a.status }}", "number": [number],
            "secret": "${{ secrets.A }} ${{ input.name }}",
        })
    };
    assert_eq!(examples, [example(1), example(200)]);
    assert_eq!(input(&json!(["${{ input.name }}"])).examples, [json!(["ana"])]);
}

#[test]
fn faults_of_an_input_have_their_places() {
    let with = json!({"a/b": ["${{ input.nope }}"], "c": "x${{ input.none }}", "d": "${{ 1 }}"});
    let InputAnalysis { faults, examples, .. } = input(&with);
    let places: Vec<&str> = faults.iter().map(|(place, _)| &**place).collect();
    assert_eq!(places, ["/with/a~1b/0", "/with/c"]);
    assert_eq!(examples[0]["d"], 1);
}

#[test]
fn a_spent_budget_says_nothing() {
    let input = json!({"text": "x".repeat(200_000)});
    let mut forecast = Analyzer::new(known(&input));
    let long = parsed(&vec!["input.text"; 20].join(" + "));
    assert!(forecast.condition(&long).fault.is_some());
    for _ in 0..100 {
        forecast.condition(&long);
    }
    assert_eq!(forecast.condition(&long), ConditionAnalysis::default());
}
