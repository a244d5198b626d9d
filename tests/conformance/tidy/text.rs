//! Checks for documentation and configuration files.

use super::{files, has_extension, read, relative, report, root};

/// References to a developer's environment.
const FORBIDDEN: &[&str] = &["/work/", "/root/", "session of the project"];

const TEXT_FILES: &[&str] = &["rs", "md", "toml", "yaml", "yml", "sh", "py", "json", "snap", "lua"];

#[test]
fn relative_links_resolve() {
    let root = root();
    let mut violations = Vec::new();
    for path in files(&root).iter().filter(|path| has_extension(path, &["md"])) {
        let folder = path.parent().expect("a file has a parent");
        for (line, target) in links(&read(path)) {
            let base = if target.starts_with('/') { root.as_path() } else { folder };
            if !base.join(target.trim_start_matches('/')).exists() {
                violations.push(format!("{}:{line}: {target}", relative(&root, path)));
            }
        }
    }
    report("broken links", &violations);
}

/// A new minor version may reject existing data, so upgrades must be deliberate.
#[test]
fn third_party_images_pin_a_minor_version() {
    let text = read(&root().join("compose.yaml"));
    let images = text.lines().filter_map(|line| line.trim().strip_prefix("image: "));
    let others: Vec<&str> = images.filter(|image| !image.ends_with(":local")).collect();
    assert!(!others.is_empty(), "compose.yaml starts Redis and RabbitMQ");
    let named = |image: &str| image.split_once(':').is_some_and(|(_, tag)| tag.contains('.'));
    let violations: Vec<String> =
        others.into_iter().filter(|image| !named(image)).map(str::to_owned).collect();
    report("images without a minor version", &violations);
}

#[test]
fn files_contain_no_local_paths_or_issue_numbers() {
    let root = root();
    let mut violations = Vec::new();
    for path in files(&root) {
        let name = relative(&root, &path);
        let scripts = ["tests/run", ".ci/run", "Dockerfile"].contains(&name.as_str());
        if name == "tests/conformance/tidy/text.rs"
            || !(scripts || has_extension(&path, TEXT_FILES))
        {
            continue;
        }
        for (number, line) in read(&path).lines().enumerate() {
            let lower = line.to_lowercase();
            let forbidden = FORBIDDEN.iter().find(|word| lower.contains(**word));
            if let Some(word) = forbidden {
                violations.push(format!("{name}:{}: '{word}'", number + 1));
            }
            if names_a_tracker_entry(&lower) {
                violations.push(format!("{name}:{}: issue number", number + 1));
            }
        }
    }
    report("local paths or tracker references", &violations);
}

#[test]
fn links_are_found_in_prose_and_not_in_code() {
    let text =
        "[a](b.md#c \"t\") `[x](y)` [d](https://e)\n```\n[f](g)\n```\n[h]: i.md\n![j](k.png)\n";
    assert_eq!(links(text), [(1, "b.md".into()), (5, "i.md".into()), (6, "k.png".into())]);
}

/// The relative targets of a page's links with their lines, without fragments.
fn links(text: &str) -> Vec<(usize, String)> {
    let mut found = Vec::new();
    let mut in_code = false;
    for (number, line) in text.lines().enumerate() {
        if line.trim_start().starts_with("```") {
            in_code = !in_code;
        }
        if in_code {
            continue;
        }
        let prose: String = line.split('`').step_by(2).collect();
        let inline = prose.split("](").skip(1).map(|rest| rest.split(')').next().unwrap_or(""));
        let defined = prose.trim_start().starts_with('[').then(|| prose.split_once("]: "));
        let defined = defined.flatten().map(|(_, target)| target);
        for target in inline.chain(defined) {
            let target = target.split_whitespace().next().unwrap_or("");
            let target = target.split('#').next().unwrap_or("").trim_matches(['<', '>']);
            if !target.is_empty() && !target.contains("://") && !target.starts_with("mailto:") {
                found.push((number + 1, target.to_owned()));
            }
        }
    }
    found
}

/// Returns whether a lowercase line cites an issue by number.
fn names_a_tracker_entry(lower: &str) -> bool {
    lower
        .match_indices("issue #")
        .any(|(at, word)| lower[at + word.len()..].starts_with(|next: char| next.is_ascii_digit()))
}
