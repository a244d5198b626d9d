//! Reads YAML and JSON plan files and applies `--input` overrides.

mod batch;
mod core_schema;
mod encoding;
pub mod inputs;
mod literals;
mod yaml;

use std::io::Read;
use std::path::{Path, PathBuf};

use clap::Args;
use serde_json::Value;
use standfast_domain::json::{self, DEPTH_MAX, JsonLimits};
use standfast_domain::plan::Fault;
use standfast_engine::commands::submission;
use standfast_protocol::batches::BatchItem;
use standfast_protocol::limits::VALUE_REQUEST_BYTES_MAX;

use crate::failure::CliError;

/// The file name that means standard input.
const STANDARD_INPUT: &str = "-";
/// The maximum size of a file with one plan and its input.
const FILE_BYTES_MAX: usize = VALUE_REQUEST_BYTES_MAX;

/// A plan file and its input overrides.
#[derive(Args, Clone, Debug)]
pub struct PlanArgs {
    /// Plan file in YAML or JSON, or `-` for standard input
    #[arg(value_name = "FILE")]
    pub file: PathBuf,
    #[command(flatten)]
    inputs: InputArgs,
}

/// Sets a plan's inputs.
#[derive(Args, Clone, Debug)]
pub struct InputArgs {
    /// Override a plan input; may be repeated. The value is parsed as JSON where possible, unless
    /// the plan's default is a string
    #[arg(long = "input", value_name = "NAME=VALUE|JSON")]
    inputs: Vec<String>,
}

impl From<Vec<String>> for InputArgs {
    fn from(inputs: Vec<String>) -> Self {
        Self { inputs }
    }
}

/// A plan as it is submitted.
#[derive(Clone, Debug, PartialEq)]
pub struct PlanFile {
    /// The plan.
    pub plan: Value,
    /// The file's folder, absolute.
    pub dir: String,
    /// Unquoted YAML values that may not mean what the author intended.
    pub warnings: Vec<Fault>,
}

/// Several plans from one file.
pub struct PlanBatch {
    /// The plans, in order.
    pub items: Vec<BatchItem>,
    /// The file's folder, absolute.
    pub dir: String,
    /// Unquoted YAML values that may not mean what the author intended.
    pub warnings: Vec<Fault>,
}

/// The contents of a file that `submit` reads.
pub enum Plans {
    /// A single plan.
    One(PlanFile),
    /// A batch, of any length.
    Batch(PlanBatch),
}

impl PlanFile {
    /// Returns whether the plan reads `plan.dir`. The directory is only submitted then, because
    /// shared servers reject it and it affects idempotency.
    pub fn names_its_folder(&self) -> bool {
        uses_plan_dir(&self.plan)
    }
}

/// Returns whether a template in the plan reads `plan.dir`.
pub fn uses_plan_dir(plan: &Value) -> bool {
    let mut open = vec![plan];
    while let Some(value) = open.pop() {
        match value {
            Value::String(text) if names_folder(text) => return true,
            Value::Null | Value::Bool(_) | Value::Number(_) | Value::String(_) => {}
            Value::Array(items) => open.extend(items),
            Value::Object(fields) => open.extend(fields.values()),
        }
    }
    false
}

/// Finds `plan.dir` in the forms in which an expression can write it.
fn names_folder(text: &str) -> bool {
    let packed: String = text.chars().filter(|letter| !letter.is_whitespace()).collect();
    ["plan.dir", "plan[\"dir\"]", "plan['dir']"].iter().any(|form| packed.contains(form))
}

impl PlanArgs {
    /// Reads the file and sets the inputs.
    pub fn read(&self) -> Result<PlanFile, CliError> {
        read(&self.file, &self.inputs)
    }

    /// Reads one plan or a batch, and sets the inputs of each plan.
    pub fn read_many(&self, is_batch: bool) -> Result<Plans, CliError> {
        let text = contents("the plan", &self.file, batch::BYTES_MAX)?;
        let mut warnings = Vec::new();
        let Some(mut items) = batch::parse(&self.file, &text, is_batch, &mut warnings)? else {
            return single(&self.file, &text, &self.inputs).map(Plans::One);
        };
        for (number, item) in (1..).zip(&mut items) {
            let set = inputs::set(&mut item.plan, &self.inputs.inputs);
            set.map_err(|error| error.about(&format!("plan {number}")))?;
        }
        Ok(Plans::Batch(PlanBatch { items, dir: directory(&self.file)?, warnings }))
    }
}

/// Reads a plan's file and sets its inputs.
pub fn read(file: &Path, inputs: &InputArgs) -> Result<PlanFile, CliError> {
    single(file, &contents("the plan", file, FILE_BYTES_MAX)?, inputs)
}

fn single(file: &Path, text: &str, inputs: &InputArgs) -> Result<PlanFile, CliError> {
    check_size("the plan", file, text.len(), FILE_BYTES_MAX)?;
    let mut warnings = Vec::new();
    let mut plan = parse("the plan", file, text, &mut warnings)?;
    inputs::set(&mut plan, &inputs.inputs)?;
    submission::check_size(&plan)
        .map_err(|error| CliError::new(format!("{} is too large: {error}", file.display())))?;
    Ok(PlanFile { plan, dir: directory(file)?, warnings })
}

fn directory(file: &Path) -> Result<String, CliError> {
    let shown = file.display();
    // For standard input, this resolves to the working directory.
    let absolute = std::path::absolute(file)
        .map_err(|error| CliError::new(format!("failed to find the plan {shown}: {error}")))?;
    let dir = absolute.parent().unwrap_or(Path::new("/")).to_str().map(str::to_owned);
    dir.ok_or_else(|| CliError::new(format!("the directory name of {shown} is not valid UTF-8")))
}

/// Reads any other file as strictly as a plan, and prints the same warnings about its values.
pub fn read_value(file: &Path) -> Result<Value, CliError> {
    let mut warnings = Vec::new();
    let value =
        parse("the file", file, &contents("the file", file, FILE_BYTES_MAX)?, &mut warnings)?;
    for Fault { pointer, message } in warnings {
        crate::output::note(&crate::text::plain(&format!("warning: {pointer}: {message}")));
    }
    Ok(value)
}

/// Reads a file or standard input.
fn contents(what: &str, file: &Path, bytes_max: usize) -> Result<String, CliError> {
    let shown = file.display();
    let input: std::io::Result<Box<dyn Read>> = match file == Path::new(STANDARD_INPUT) {
        true => Ok(Box::new(std::io::stdin().lock())),
        false => std::fs::File::open(file).map(|file| Box::new(file) as Box<dyn Read>),
    };
    let mut bytes = Vec::new();
    input
        .and_then(|input| input.take(bytes_max as u64 + 1).read_to_end(&mut bytes))
        .map_err(|error| CliError::new(format!("failed to read {what} {shown}: {error}")))?;
    check_size(what, file, bytes.len(), bytes_max)?;
    encoding::decode(&bytes).map_err(|why| CliError::new(format!("{what} {shown} {why}")))
}

fn check_size(what: &str, file: &Path, bytes: usize, bytes_max: usize) -> Result<(), CliError> {
    if bytes > bytes_max {
        let most = format!("at most {bytes_max} bytes are allowed");
        return Err(CliError::new(format!("{what} {} is too large: {most}", file.display())));
    }
    Ok(())
}

/// Parses text as JSON or YAML, depending on its content.
fn parse(
    what: &str,
    file: &Path,
    text: &str,
    warnings: &mut Vec<Fault>,
) -> Result<Value, CliError> {
    let faulty = |faults: Vec<Fault>| {
        let count = crate::show::quantities::count(faults.len() as u64, "error");
        let faults = faults.into_iter().map(|fault| (fault.pointer, fault.message));
        CliError::new(format!("{what} {} has {count}", file.display())).with_faults(faults)
    };
    if is_json(file, text.as_bytes()) {
        let limits = JsonLimits { bytes_max: FILE_BYTES_MAX, depth_max: DEPTH_MAX };
        let value = json::read(text.as_bytes(), limits).map_err(faulty)?;
        return Ok(literals::preserve_json(text, value));
    }
    let value = yaml::read(text, warnings).map_err(|error| match error {
        yaml::YamlError::Syntax(message) => {
            CliError::new(format!("{what} {} is not valid YAML: {message}", file.display()))
        }
        yaml::YamlError::Values(faults) => faulty(faults),
    })?;
    let faults = json::check_value(&value, DEPTH_MAX);
    if faults.is_empty() { Ok(value) } else { Err(faulty(faults)) }
}

/// Detects JSON by its extension or a quoted first key. The JSON parser has better error messages.
fn is_json(file: &Path, bytes: &[u8]) -> bool {
    let mut letters = bytes.iter().filter(|byte| !byte.is_ascii_whitespace());
    let object = letters.next() == Some(&b'{') && matches!(letters.next(), Some(b'"' | b'}'));
    object || file.extension().is_some_and(|extension| extension == "json")
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn write(name: &str, text: &str) -> (tempfile::TempDir, PathBuf) {
        let folder = tempfile::tempdir().unwrap();
        let file = folder.path().join(name);
        std::fs::write(&file, text).unwrap();
        (folder, file)
    }

    fn read_text(name: &str, text: &str, inputs: &[&str]) -> Result<PlanFile, CliError> {
        let (_folder, file) = write(name, text);
        let inputs = InputArgs { inputs: inputs.iter().map(|&input| input.to_owned()).collect() };
        read(&file, &inputs)
    }

    #[test]
    fn yaml_and_json_say_the_same() {
        let yaml = "kind: k\ngoal: g\ninput: {count: 20}\nsteps: []\n";
        let json = r#"{"kind": "k", "goal": "g", "input": {"count": 20}, "steps": []}"#;
        for inputs in [&[][..], &["count=7"]] {
            let read = |text| read_text("plan", text, inputs).unwrap().plan;
            assert_eq!(read(yaml), read(json));
        }
    }

    #[test]
    fn the_folder_is_absolute() {
        let (folder, file) = write("plan.yaml", "kind: k\n");
        let read = read(&file, &InputArgs { inputs: Vec::new() }).unwrap();
        assert_eq!(read.dir, folder.path().to_str().unwrap());
        assert_eq!(read.plan, json!({"kind": "k"}));
    }

    #[test]
    fn a_plan_names_its_folder_only_where_it_says_so() {
        let file = |text: &str| PlanFile {
            plan: json!({"steps": [{"with": [text]}]}),
            dir: "".into(),
            warnings: Vec::new(),
        };
        for text in ["${{ plan.dir }}/x", "${{ plan [ 'dir' ] }}", "${{ plan[\"dir\"] }}"] {
            assert!(file(text).names_its_folder(), "{text}");
        }
        assert!(!file("a plan of the directory").names_its_folder());
    }

    #[test]
    fn errors_are_listed_one_per_line() {
        let text = r#"{"kind": "a", "kind": "b", "input": {"x": 1e999}}"#;
        let failure = read_text("plan", text, &[]).unwrap_err();
        assert!(failure.message.ends_with("has 2 errors"), "{}", failure.message);
        assert!(failure.lines[0].starts_with("/kind: "), "{:?}", failure.lines);
        assert!(failure.lines[1].starts_with("/input/x: "), "{:?}", failure.lines);
    }

    #[test]
    fn unreadable_files_report_the_cause() {
        for (text, expected) in [
            ("a: [1", "is not valid YAML: "),
            ("a: 1\na: 2\n", "is not valid YAML: "),
            ("\u{0}", "is not valid UTF-8 at line 1"),
        ] {
            let failure = read_text("plan.yaml", text, &[]).unwrap_err();
            assert!(failure.message.contains(expected), "{text}: {}", failure.message);
        }
        let missing = read(Path::new("/nowhere/plan"), &InputArgs { inputs: Vec::new() });
        assert!(missing.unwrap_err().message.contains("/nowhere/plan"));
        let large = "#".repeat(FILE_BYTES_MAX + 1);
        let failure = read_text("plan.yaml", &large, &[]).unwrap_err();
        assert!(failure.message.contains("at most 18874368"), "{}", failure.message);
    }

    #[test]
    fn an_input_may_be_larger_than_its_plan() {
        let text = "x".repeat(2 << 20);
        let plan = |field| format!(r#"{{"function": "a", "{field}": {{"text": "{text}"}}}}"#);
        assert!(read_text("plan.json", &plan("input"), &[]).is_ok());
        let failure = read_text("plan.json", &plan("labels"), &[]).unwrap_err();
        assert!(failure.message.contains("the limit is 1048576"), "{}", failure.message);
    }
}
