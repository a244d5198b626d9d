//! Strict conversion of YAML to JSON values.
//!
//! Values that JSON cannot represent are rejected with their location. Anchors, aliases and merge
//! keys are resolved. Unquoted scalars follow the [core schema](super::core_schema), so `no` and
//! `2026_11` remain strings.
//!
//! The underlying parser accepts more number formats, so unquoted scalars are resolved from their
//! source text.

use std::fmt;

use serde::de::{Deserialize, Deserializer, MapAccess, SeqAccess, Visitor};
use serde_json::{Map, Number, Value};
use serde_saphyr::granit_parser::Parser;
use serde_saphyr::options::NonFiniteFloatPolicy;
use serde_saphyr::{Location, Spanned, UserMessageFormatter};
use standfast_domain::json::DEPTH_MAX;
use standfast_domain::plan::Fault;
use standfast_domain::plan::faults::join;

use super::core_schema;
use super::literals::{self, Literal};

/// The parser's nesting limit. It exceeds the plan limit, whose error includes the location.
const DEPTH_READ_MAX: usize = DEPTH_MAX + 8;

/// Stack size of the parser thread.
const STACK_BYTES: usize = 16 * 1024 * 1024;

/// An error reading YAML.
#[derive(Debug, PartialEq)]
pub enum YamlError {
    /// Invalid syntax or a duplicate key, with line and column.
    Syntax(String),
    /// Values that JSON cannot represent.
    Values(Vec<Fault>),
}

/// Reads one YAML document.
pub fn read(text: &str, warnings: &mut Vec<Fault>) -> Result<Value, YamlError> {
    on_large_stack(|| read_document(text, warnings))
}

/// Reads all documents of a stream, and skips empty ones.
pub fn read_all(text: &str, warnings: &mut Vec<Fault>) -> Result<Vec<Value>, YamlError> {
    on_large_stack(|| {
        check_source(text)?;
        let read = serde_saphyr::from_str_multiple_with_options(text, options(text));
        let nodes: Vec<_> = read.map_err(|error| syntax_error(text, &error))?;
        nodes.into_iter().map(|node| convert(text, node, warnings)).collect()
    })
}

fn read_document(text: &str, warnings: &mut Vec<Fault>) -> Result<Value, YamlError> {
    check_source(text)?;
    let read = serde_saphyr::from_str_with_options(text, options(text));
    convert(text, read.map_err(|error| syntax_error(text, &error))?, warnings)
}

fn options(text: &str) -> serde_saphyr::Options {
    let default = serde_saphyr::Budget::default();
    serde_saphyr::options! {
        budget: serde_saphyr::budget! {
            max_depth: DEPTH_READ_MAX,
            // Every step may use the same anchor; alias expansion has a separate limit.
            enforce_alias_anchor_ratio: false,
            // The limits grow with the text, so that a large batch fits.
            max_documents: default.max_documents + text.len(),
            max_events: default.max_events + text.len(),
            max_nodes: default.max_nodes + text.len(),
            max_anchors: default.max_anchors + text.len(),
            max_aliases: default.max_aliases + text.len(),
            max_merge_keys: default.max_merge_keys + text.len(),
        },
        strict_booleans: true,
        allow_numeric_underscores: false,
        lowercase_radix_prefixes_only: true,
        non_finite_float_policy: NonFiniteFloatPolicy::PassThrough,
        with_snippet: false,
    }
}

fn convert(
    text: &str,
    node: Spanned<YamlNode>,
    warnings: &mut Vec<Fault>,
) -> Result<Value, YamlError> {
    let mut converter = YamlConverter { text, faults: Vec::new(), literals: Vec::new() };
    let mut value = converter.value(node, "");
    let YamlConverter { mut faults, literals, .. } = converter;
    for literal in literals {
        if literals::preserve(&mut value, &literal.pointer, literal.text) {
            faults.retain(|fault| fault.pointer != literal.pointer);
        } else {
            warnings.extend(literal.warning(&value));
        }
    }
    if faults.is_empty() { Ok(value) } else { Err(YamlError::Values(faults)) }
}

/// Runs the recursive parser, which can exceed the default 2 MiB stack in debug builds.
fn on_large_stack<T: Send>(run: impl FnOnce() -> T + Send) -> T {
    std::thread::scope(|scope| {
        let thread = std::thread::Builder::new().stack_size(STACK_BYTES).spawn_scoped(scope, run);
        let ended = thread.expect("failed to start the parser thread").join();
        ended.unwrap_or_else(|panic| std::panic::resume_unwind(panic))
    })
}

/// Rejects what the parser would silently drop.
fn check_source(text: &str) -> Result<(), YamlError> {
    let error = forbidden(text).or_else(|| unsupported_tag(text));
    error.map_or(Ok(()), |message| Err(YamlError::Syntax(message)))
}

/// Finds a tag outside the core schema. In `if: !input.dry_run && …`, YAML reads the negated term
/// as a tag and `&&` as an anchor, which leaves a different condition.
fn unsupported_tag(text: &str) -> Option<String> {
    if !text.contains('!') {
        return None;
    }
    let (at, found) = Parser::new_from_str(text).find_map(|event| match event {
        Ok((event, span)) => {
            let tag =
                event.tag().filter(|it| !it.is_yaml_core_schema() && it.original() != "!!merge")?;
            Some((span.tag_start().unwrap_or(span.start), Some(tag.original())))
        }
        Err(error) => Some((*error.marker(), None)),
    })?;
    // Some negations, such as `!a && !b`, are not even valid as tags.
    let found = found.or_else(|| {
        let line = text.lines().nth(at.line().checked_sub(1)?)?;
        ["if: !", "complete_when: !"].iter().any(|it| line.contains(it)).then(|| "!".to_owned())
    })?;
    Some(format!(
        "YAML reads `{found}` as a tag at line {}, column {}; put quotes around a value that \
         starts with `!`",
        at.line(),
        at.col() + 1
    ))
}

/// Finds a forbidden control character. The parser would treat NUL as the end of the input.
fn forbidden(text: &str) -> Option<String> {
    let bad =
        |letter: char| letter.is_control() && !matches!(letter, '\t' | '\n' | '\r' | '\u{85}');
    let at = text.find(bad)?;
    let line = text[..at].matches('\n').count() + 1;
    let column = text[..at].chars().rev().take_while(|&letter| letter != '\n').count() + 1;
    let code = u32::from(text[at..].chars().next()?);
    Some(format!("control character U+{code:04X} at line {line}, column {column}"))
}

/// Describes a syntax error. No-break spaces, common in text copied from the web, get a hint.
fn syntax_error(text: &str, error: &serde_saphyr::Error) -> YamlError {
    let is_suspect = |line: &str| {
        line.contains(":\u{a0}") || line.trim_start_matches([' ', '-']).starts_with('\u{a0}')
    };
    let hint = text.lines().position(is_suspect).map(|index| {
        format!("; replace the no-break space (U+00A0) on line {} with a space", index + 1)
    });
    YamlError::Syntax(sentence(error) + &hint.unwrap_or_default())
}

fn sentence(error: &serde_saphyr::Error) -> String {
    match (error.budget_breach(), error.location()) {
        (Some(_), Some(place)) => format!(
            "too much nesting or alias expansion at line {}, column {}",
            place.line(),
            place.column()
        ),
        (Some(_), None) => "too much nesting or alias expansion".to_owned(),
        (None, _) => error.render_with_formatter(&UserMessageFormatter),
    }
}

/// A YAML node before it is known to fit into JSON.
#[derive(Debug)]
enum YamlNode {
    /// Null, a boolean or a number; `None` if JSON cannot represent it.
    Typed(Option<Value>),
    Text(String),
    List(Vec<Spanned<YamlNode>>),
    Map(Vec<(Spanned<YamlNode>, Spanned<YamlNode>)>),
}

impl<'de> Deserialize<'de> for YamlNode {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_any(NodeVisitor)
    }
}

struct NodeVisitor;

impl<'de> Visitor<'de> for NodeVisitor {
    type Value = YamlNode;

    fn expecting(&self, f: &mut fmt::Formatter) -> fmt::Result {
        f.write_str("a YAML node")
    }

    fn visit_unit<E>(self) -> Result<YamlNode, E> {
        Ok(YamlNode::Typed(Some(Value::Null)))
    }

    fn visit_bool<E>(self, value: bool) -> Result<YamlNode, E> {
        Ok(YamlNode::Typed(Some(value.into())))
    }

    fn visit_i64<E>(self, value: i64) -> Result<YamlNode, E> {
        Ok(YamlNode::Typed(Some(value.into())))
    }

    fn visit_u64<E>(self, value: u64) -> Result<YamlNode, E> {
        Ok(YamlNode::Typed(Some(value.into())))
    }

    fn visit_i128<E>(self, _: i128) -> Result<YamlNode, E> {
        Ok(YamlNode::Typed(None)) // what fits into 64 bits comes as such
    }

    fn visit_u128<E>(self, _: u128) -> Result<YamlNode, E> {
        Ok(YamlNode::Typed(None))
    }

    fn visit_f64<E>(self, value: f64) -> Result<YamlNode, E> {
        Ok(YamlNode::Typed(Number::from_f64(value).map(Value::Number)))
    }

    fn visit_str<E>(self, value: &str) -> Result<YamlNode, E> {
        Ok(YamlNode::Text(value.to_owned()))
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut items: A) -> Result<YamlNode, A::Error> {
        let mut list = Vec::new();
        while let Some(item) = items.next_element()? {
            list.push(item);
        }
        Ok(YamlNode::List(list))
    }

    fn visit_map<A: MapAccess<'de>>(self, mut entries: A) -> Result<YamlNode, A::Error> {
        let mut map = Vec::new();
        while let Some(entry) = entries.next_entry()? {
            map.push(entry);
        }
        Ok(YamlNode::Map(map))
    }
}

/// Converts nodes to values, collecting errors and unquoted literals.
struct YamlConverter<'a> {
    text: &'a str,
    faults: Vec<Fault>,
    literals: Vec<Literal<'a>>,
}

impl YamlConverter<'_> {
    fn value(&mut self, node: Spanned<YamlNode>, pointer: &str) -> Value {
        match node.value {
            YamlNode::Typed(read) => {
                self.typed(read, node.defined, pointer).unwrap_or_else(|found| {
                    self.fault(pointer, found, node.defined);
                    Value::Null
                })
            }
            YamlNode::Text(text) => Value::String(text),
            YamlNode::List(items) => {
                let items = items.into_iter().enumerate();
                let value = |(at, item)| self.value(item, &join(pointer, &format!("{at}")));
                Value::Array(items.map(value).collect())
            }
            YamlNode::Map(entries) => self.object(entries, pointer),
        }
    }

    /// Resolves a scalar: an unquoted one from its source text, a quoted one by its tag.
    fn typed(
        &mut self,
        read: Option<Value>,
        place: Location,
        pointer: &str,
    ) -> Result<Value, &'static str> {
        let span = place.span();
        let end = span.byte_offset().zip(span.byte_len()).map(|(start, length)| start + length);
        let bytes = span.byte_offset().zip(end);
        let source = bytes.and_then(|(start, end)| self.text.get(start as usize..end as usize));
        match source {
            Some(plain) if !plain.starts_with(['"', '\'']) => {
                let text = plain.trim_end();
                let value = core_schema::read(text);
                if value != Ok(Value::Null) {
                    self.literals.push(Literal {
                        pointer: pointer.to_owned(),
                        text,
                        line: place.line(),
                    });
                }
                value
            }
            Some(_) | None => read.ok_or("a number that JSON cannot represent"),
        }
    }

    fn object(
        &mut self,
        entries: Vec<(Spanned<YamlNode>, Spanned<YamlNode>)>,
        pointer: &str,
    ) -> Value {
        let mut map = Map::new();
        for (key, item) in entries {
            let (place, literals) = (key.defined, self.literals.len());
            let key = self.value(key, pointer);
            self.literals.truncate(literals); // a key is not the value at `pointer`
            let Value::String(name) = key else {
                let found = match key {
                    Value::Object(_) => "an unquoted `{{ … }}` (write a template as \"${{ … }}\")",
                    _ => "a key that is not a string (quote it)",
                };
                self.fault(pointer, found, place);
                continue;
            };
            let value = self.value(item, &join(pointer, &name));
            map.insert(name, value);
        }
        Value::Object(map)
    }

    fn fault(&mut self, pointer: &str, found: &str, place: Location) {
        let (line, column) = (place.line(), place.column());
        let message = format!("found {found}, at line {line}, column {column}");
        self.faults.push(Fault { pointer: pointer.to_owned(), message });
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn read(text: &str) -> Result<Value, YamlError> {
        super::read(text, &mut Vec::new())
    }

    fn faults(text: &str) -> Vec<(String, String)> {
        match read(text) {
            Err(YamlError::Values(faults)) => {
                faults.into_iter().map(|fault| (fault.pointer, fault.message)).collect()
            }
            other => panic!("{text}: {other:?}"),
        }
    }

    fn syntax(text: &str) -> String {
        match read(text) {
            Err(YamlError::Syntax(message)) => message,
            other => panic!("{text}: {other:?}"),
        }
    }

    #[test]
    fn values_keep_their_types() {
        let text = "a: 1\nb: -2\nc: 1.5\nd: yes\ne: true\nf: ~\ng: '7'\nh: 2026-11-29\n\
                    i: [x, {y: z}]\nj: |\n  two\n  lines\nk: 18446744073709551615\nl: 1:30\n";
        let expected = json!({
            "a": 1, "b": -2, "c": 1.5, "d": "yes", "e": true, "f": null, "g": "7",
            "h": "2026-11-29", "i": ["x", {"y": "z"}], "j": "two\nlines\n",
            "k": 18446744073709551615u64, "l": "1:30",
        });
        assert_eq!(read(text), Ok(expected));
    }

    #[test]
    fn templates_are_text() {
        let text = "command: [git, \"${{ plan.dir }}\"]\nif: steps.a.output == \"x\"\n";
        let expected =
            json!({"command": ["git", "${{ plan.dir }}"], "if": "steps.a.output == \"x\""});
        assert_eq!(read(text), Ok(expected));
    }

    #[test]
    fn anchors_aliases_and_merges_are_resolved() {
        let text = "base: &base {retry: {max_attempts: 3}, queue: q}\n\
                    step: {<<: *base, queue: r}\nalso: *base\n";
        let read = read(text).unwrap();
        assert_eq!(read["step"], json!({"retry": {"max_attempts": 3}, "queue": "r"}));
        assert_eq!(read["also"], read["base"]);
    }

    #[test]
    fn numbers_that_json_cannot_carry_are_refused_with_their_place() {
        let text = "a: .nan\nb: [1, 1e400, -.inf]\nc: 99999999999999999999\nd: '.nan'\ne: 1e3\n";
        let found = faults(text);
        let places: Vec<&str> = found.iter().map(|(pointer, _)| pointer.as_str()).collect();
        assert_eq!(places, ["/a", "/b/1", "/b/2", "/c"]);
        assert!(found[1].1.ends_with("at line 2, column 8"), "{}", found[1].1);
        assert!(found[3].1.contains("larger than 64 bits"), "{}", found[3].1);
    }

    #[test]
    fn keys_that_are_not_text_are_refused() {
        assert_eq!(faults("a: {1: x}\n")[0].0, "/a");
        assert!(faults("true: x\n")[0].1.contains("not a string"));
        assert!(faults("? [a]\n: x\n")[0].1.contains("not a string"));
        assert!(faults("a: {{ input.n }}\n")[0].1.contains("\"${{ … }}\""));
        assert_eq!(read("'1': x\n"), Ok(json!({"1": "x"})));
    }

    #[test]
    fn faults_of_syntax_have_line_and_column() {
        for (text, line) in [("a: [1\n", "line 1"), ("a: 1\nb: 2\na: 3\n", "line 3")] {
            let message = syntax(text);
            assert!(message.contains(line) && message.contains("column"), "{message}");
        }
        assert!(syntax("a: 1\n---\nb: 2\n").contains("document"));
        assert!(syntax("a:\u{a0}1\nb: 2\n").contains("no-break space (U+00A0) on line 1"));
        assert!(syntax("a: *nowhere\n").contains("line 1"));
        assert_eq!(syntax("a: 1\nb: \0c: 2\n"), "control character U+0000 at line 2, column 4");
    }

    #[test]
    fn alias_bombs_and_deep_nesting_are_rejected() {
        let mut bomb = String::from("a0: &a0 [x, x, x, x, x, x, x, x, x, x]\n");
        for level in 1..12 {
            let inner = vec![format!("*a{}", level - 1); 10].join(", ");
            bomb.push_str(&format!("a{level}: &a{level} [{inner}]\n"));
        }
        assert!(!syntax(&bomb).is_empty());
        let abyss = syntax(&"[".repeat(100_000));
        assert!(abyss.contains("recursion limit"), "{abyss}");
        let deep = format!("{}x", "- ".repeat(DEPTH_READ_MAX + 1));
        assert!(syntax(&deep).contains("nesting"), "{}", syntax(&deep));
    }

    #[test]
    fn an_unquoted_negation_is_an_error_that_says_to_quote_it() {
        for condition in [
            "!input.dry_run && input.n > 0",
            "! input.dry_run",
            "!input.dry_run",
            "!!input.a",
            "!input.a && !input.b",
            "!input.a || input.b",
            "!(input.a || input.b)",
            "!steps[\"a\"].output",
        ] {
            let text = format!("id: a\nif: {condition}\nuses: b\n");
            let message = syntax(&text);
            assert!(message.contains("line 2") && message.contains("put quotes"), "{message}");
            assert!(read_all(&text, &mut Vec::new()).is_err());
        }
        let text = "a: '!x'\nb: x && !y # !\nc: !!str 1\nd: |\n  if: !x\n";
        assert_eq!(read(text), Ok(json!({"a": "!x", "b": "x && !y", "c": "1", "d": "if: !x\n"})));
    }
}
