//! A strict JSON parser that rejects any input it cannot preserve.
//!
//! Other parsers round large integers, drop duplicate keys or replace invalid characters. A digest
//! or an approval would then cover something other than the submitted value.

mod diagnostics;

use serde_json::{Map, Number, Value};

pub use self::diagnostics::repair_diagnostics;
use crate::plan::Fault;
use crate::plan::faults::{FaultCollector, push_token, quoted};

/// The maximum size of a plan. It fits 10,000 short steps and parses in milliseconds.
pub const PLAN_BYTES_MAX: usize = 1024 * 1024;
/// The maximum size of a value that enters a task, such as an input or a signal. It is that of a
/// step's result, so that code can pass any result on.
pub const VALUE_BYTES_MAX: usize = 16 * 1024 * 1024;
/// The maximum nesting depth: far more than real documents need, and far from overflowing the
/// stack.
pub const DEPTH_MAX: usize = 64;
/// The maximum size of an output stored in its record. Larger outputs are stored as blobs.
pub const OUTPUT_INLINE_BYTES_MAX: usize = 256 * 1024;
/// A hard cap on any configured depth, because parsing and dropping a value are recursive.
const DEPTH_CAP: usize = 128;

/// Size and depth limits for one JSON document.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct JsonLimits {
    pub bytes_max: usize,
    /// The maximum nesting of arrays and objects, capped at 128. `[]` has depth 1.
    pub depth_max: usize,
}

impl JsonLimits {
    pub const VALUE: Self = Self { bytes_max: VALUE_BYTES_MAX, depth_max: DEPTH_MAX };
}

/// Returns the size of a value as JSON if it is too large to store inline, and otherwise 0.
pub fn large_bytes(value: &Value) -> u64 {
    let bytes = value.to_string().len();
    if bytes > OUTPUT_INLINE_BYTES_MAX { bytes as u64 } else { 0 }
}

/// Parses JSON (RFC 8259) strictly.
///
/// These errors are all reported together, in document order, each with a JSON Pointer: duplicate
/// keys, integers beyond 64 bits, numbers out of range for a double, `NaN` and `Infinity`, lone
/// surrogates, unknown escapes and literals, and excessive nesting.
///
/// Parsing stops at input that is too long, is not UTF-8, or has mismatched brackets, commas or
/// quotes. That error follows any that were found before it.
pub fn read(bytes: &[u8], limits: JsonLimits) -> Result<Value, Vec<Fault>> {
    let whole = |message: String| vec![Fault { pointer: String::new(), message }];
    if bytes.len() > limits.bytes_max {
        let (max, len) = (limits.bytes_max, bytes.len());
        return Err(whole(format!("expected at most {max} bytes, found {len}")));
    }
    let text = std::str::from_utf8(bytes).map_err(|error| {
        whole(format!("expected UTF-8, found an invalid byte at offset {}", error.valid_up_to()))
    })?;
    let mut reader = JsonReader {
        text,
        at: 0,
        path: Vec::new(),
        depth_max: limits.depth_max.min(DEPTH_CAP),
        faults: FaultCollector::new(),
    };
    let value = reader.document().unwrap_or(Value::Null);
    let faults = reader.faults.into_unsorted();
    if faults.is_empty() { Ok(value) } else { Err(faults) }
}

/// Validates a value that was not parsed from JSON, such as one from YAML.
///
/// Only the depth needs checking, because `Value` cannot represent NaN, lone surrogates, duplicate
/// keys or integers beyond 64 bits.
pub fn check_value(value: &Value, depth_max: usize) -> Vec<Fault> {
    let mut faults = FaultCollector::new();
    let mut open = vec![(value, String::new(), 1)];
    while let Some((value, pointer, depth)) = open.pop() {
        let inner: Vec<(String, &Value)> = match value {
            Value::Null | Value::Bool(_) | Value::Number(_) | Value::String(_) => continue,
            Value::Array(items) => {
                items.iter().enumerate().map(|(i, item)| (i.to_string(), item)).collect()
            }
            Value::Object(map) => map.iter().map(|(key, item)| (key.clone(), item)).collect(),
        };
        if depth > depth_max {
            faults.push(pointer, too_deep(depth_max));
            continue;
        }
        for (token, item) in inner {
            if item.is_array() || item.is_object() {
                open.push((item, crate::plan::faults::join(&pointer, &token), depth + 1));
            }
        }
    }
    faults.into_sorted()
}

fn too_deep(depth_max: usize) -> String {
    format!("arrays and objects are nested deeper than {depth_max} levels")
}

/// One segment of the path from the document's root to a value.
enum PathSegment {
    Key(String),
    Index(usize),
}

/// Parsing cannot continue. The error has already been recorded.
struct ReadAborted;

/// A recursive descent parser. `depth_max` bounds the recursion.
struct JsonReader<'a> {
    text: &'a str,
    at: usize,
    path: Vec<PathSegment>,
    depth_max: usize,
    faults: FaultCollector,
}

impl JsonReader<'_> {
    fn document(&mut self) -> Result<Value, ReadAborted> {
        let value = self.value()?;
        match self.next_token() {
            None => Ok(value),
            Some(_) => Err(self.abort("end of input")),
        }
    }

    fn value(&mut self) -> Result<Value, ReadAborted> {
        match self.next_token() {
            Some(b'{' | b'[') if self.path.len() >= self.depth_max => self.skip(),
            Some(b'{') => self.object(),
            Some(b'[') => self.array(),
            Some(b'"') => Ok(Value::String(self.string()?)),
            Some(byte) if is_word(byte) => Ok(self.read_literal()),
            Some(_) | None => Err(self.abort("a value")),
        }
    }

    fn object(&mut self) -> Result<Value, ReadAborted> {
        let mut map = Map::new();
        self.at += 1;
        if self.consume(b'}') {
            return Ok(Value::Object(map));
        }
        loop {
            if self.next_token() != Some(b'"') {
                return Err(self.abort("a key in double quotes"));
            }
            let key = self.string()?;
            if !self.consume(b':') {
                return Err(self.abort("`:`"));
            }
            self.path.push(PathSegment::Key(key.clone()));
            if map.contains_key(&key) {
                self.fault(format!("duplicate key {}", quoted(&key)));
            }
            let value = self.value()?;
            self.path.pop();
            map.entry(key).or_insert(value);
            if self.consume(b'}') {
                return Ok(Value::Object(map));
            }
            if !self.consume(b',') {
                return Err(self.abort("`,` or `}`"));
            }
        }
    }

    fn array(&mut self) -> Result<Value, ReadAborted> {
        let mut items = Vec::new();
        self.at += 1;
        if self.consume(b']') {
            return Ok(Value::Array(items));
        }
        loop {
            self.path.push(PathSegment::Index(items.len()));
            let value = self.value()?;
            self.path.pop();
            items.push(value);
            if self.consume(b']') {
                return Ok(Value::Array(items));
            }
            if !self.consume(b',') {
                return Err(self.abort("`,` or `]`"));
            }
        }
    }

    /// Skips an array or object that is nested too deeply, without recursion.
    fn skip(&mut self) -> Result<Value, ReadAborted> {
        self.fault(too_deep(self.depth_max));
        let (mut open, mut in_string) = (0_usize, false);
        while let Some(byte) = self.peek() {
            self.at += 1;
            match byte {
                b'\\' if in_string => self.at += 1,
                b'"' => in_string = !in_string,
                b'{' | b'[' if !in_string => open += 1,
                b'}' | b']' if !in_string => open -= 1,
                _ => {}
            }
            if open == 0 {
                return Ok(Value::Null);
            }
        }
        self.at = self.text.len();
        Err(self.abort("`]` or `}`"))
    }

    /// Parses `true`, `false`, `null` or a number. Anything else records an error and yields null.
    fn read_literal(&mut self) -> Value {
        let rest = &self.text[self.at..];
        let len = rest.bytes().position(|byte| !is_word(byte)).unwrap_or(rest.len());
        let word = &rest[..len];
        self.at += len;
        match word {
            "true" => Value::Bool(true),
            "false" => Value::Bool(false),
            "null" => Value::Null,
            _ => match number(word) {
                Ok(number) => Value::Number(number),
                Err(message) => {
                    self.fault(message);
                    Value::Null
                }
            },
        }
    }

    fn string(&mut self) -> Result<String, ReadAborted> {
        let mut out = String::new();
        self.at += 1;
        loop {
            let rest = &self.text[self.at..];
            let special = |byte: u8| byte == b'"' || byte == b'\\' || byte < 0x20;
            let Some(len) = rest.bytes().position(special) else {
                self.at = self.text.len();
                return Err(self.abort("`\"`"));
            };
            out.push_str(&rest[..len]);
            self.at += len;
            match rest.as_bytes()[len] {
                b'"' => {
                    self.at += 1;
                    return Ok(out);
                }
                b'\\' => self.escape(&mut out)?,
                byte => {
                    self.fault(format!("expected `\\u{byte:04x}`, found that byte unescaped"));
                    self.at += 1;
                }
            }
        }
    }

    fn escape(&mut self, out: &mut String) -> Result<(), ReadAborted> {
        self.at += 1;
        let Some(letter) = self.text[self.at..].chars().next() else {
            return Err(self.abort("an escape sequence"));
        };
        self.at += letter.len_utf8();
        match letter {
            '"' | '\\' | '/' => out.push(letter),
            'b' => out.push('\u{8}'),
            'f' => out.push('\u{c}'),
            'n' => out.push('\n'),
            'r' => out.push('\r'),
            't' => out.push('\t'),
            'u' => self.unicode_escape(out),
            other => self.fault(format!("invalid escape sequence `\\{other}`")),
        }
        Ok(())
    }

    /// Parses the digits after `\u`. A high surrogate must be followed directly by a low one.
    fn unicode_escape(&mut self, out: &mut String) {
        let Some(first) = self.hex4() else {
            return self.fault("expected four hex digits after `\\u`".to_owned());
        };
        let mark = self.at;
        if (0xd800..0xdc00).contains(&first) && self.text[self.at..].starts_with("\\u") {
            self.at += 2;
            if let Some(second @ 0xdc00..0xe000) = self.hex4() {
                let both = 0x1_0000 + ((first - 0xd800) << 10) + (second - 0xdc00);
                out.extend(char::from_u32(both));
                return;
            }
            self.at = mark;
        }
        match char::from_u32(first) {
            Some(letter) => out.push(letter),
            None => self.fault(format!("lone surrogate `\\u{first:04x}`: not a character")),
        }
    }

    fn hex4(&mut self) -> Option<u32> {
        let digits = self.text.get(self.at..self.at + 4)?;
        if !digits.bytes().all(|byte| byte.is_ascii_hexdigit()) {
            return None;
        }
        self.at += 4;
        u32::from_str_radix(digits, 16).ok()
    }

    fn peek(&self) -> Option<u8> {
        self.text.as_bytes().get(self.at).copied()
    }

    /// Skips whitespace and peeks at the next byte.
    fn next_token(&mut self) -> Option<u8> {
        while let Some(b' ' | b'\t' | b'\n' | b'\r') = self.peek() {
            self.at += 1;
        }
        self.peek()
    }

    fn consume(&mut self, byte: u8) -> bool {
        let takes = self.next_token() == Some(byte);
        self.at += usize::from(takes);
        takes
    }

    fn fault(&mut self, message: String) {
        let mut pointer = String::new();
        for token in &self.path {
            match token {
                PathSegment::Key(key) => push_token(&mut pointer, key),
                PathSegment::Index(index) => push_token(&mut pointer, &index.to_string()),
            }
        }
        self.faults.push(pointer, message);
    }

    fn abort(&mut self, expected: &str) -> ReadAborted {
        let before = &self.text[..self.at.min(self.text.len())];
        let line = before.bytes().filter(|byte| *byte == b'\n').count() + 1;
        let column = before.chars().rev().take_while(|letter| *letter != '\n').count() + 1;
        let found = match self.text[before.len()..].chars().next() {
            Some(letter) => quoted(letter.encode_utf8(&mut [0; 4])),
            None => "end of input".to_owned(),
        };
        self.fault(format!("expected {expected}, found {found} at line {line}, column {column}"));
        ReadAborted
    }
}

/// Returns true if a byte can be part of a number or literal, including an invalid one.
fn is_word(byte: u8) -> bool {
    byte.is_ascii_alphanumeric() || matches!(byte, b'+' | b'-' | b'.' | b'_')
}

/// Parses a JSON number into 64 bits: integers exactly, and others as a double.
fn number(word: &str) -> Result<Number, String> {
    let bare = word.trim_start_matches(['+', '-']).to_ascii_lowercase();
    if matches!(bare.as_str(), "nan" | "infinity" | "inf") {
        return Err(format!("expected a finite number, found `{word}`, which is not valid JSON"));
    }
    let Some(integer) = number_form(word) else {
        return Err(format!("expected a value, found {}", quoted(word)));
    };
    if integer && word != "-0" {
        let unsigned = word.parse::<u64>().map(Number::from);
        return unsigned
            .or_else(|_| word.parse::<i64>().map(Number::from))
            .map_err(|_| format!("integer {} does not fit in 64 bits", shortened(word)));
    }
    word.parse::<f64>()
        .ok()
        .and_then(Number::from_f64)
        .ok_or_else(|| format!("number {} is out of range for a double", shortened(word)))
}

/// Returns whether a number is an integer, or `None` if it is not a valid JSON number.
fn number_form(word: &str) -> Option<bool> {
    let digits = |text: &str| text.bytes().take_while(u8::is_ascii_digit).count();
    let mut rest = word.strip_prefix('-').unwrap_or(word);
    let whole = digits(rest);
    if whole == 0 || (whole > 1 && rest.starts_with('0')) {
        return None;
    }
    rest = &rest[whole..];
    let integer = rest.is_empty();
    if let Some(fraction) = rest.strip_prefix('.') {
        let len = digits(fraction);
        if len == 0 {
            return None;
        }
        rest = &fraction[len..];
    }
    if let Some(exponent) = rest.strip_prefix(['e', 'E']) {
        let unsigned = exponent.strip_prefix(['+', '-']).unwrap_or(exponent);
        let len = digits(unsigned);
        if len == 0 {
            return None;
        }
        rest = &unsigned[len..];
    }
    rest.is_empty().then_some(integer)
}

fn shortened(word: &str) -> String {
    if word.len() <= 40 { word.to_owned() } else { format!("{}…", &word[..40]) }
}

#[cfg(test)]
mod tests;
