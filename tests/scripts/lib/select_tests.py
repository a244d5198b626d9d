"""Chooses what tests/run builds and runs, without compiling anything.

    select_tests.py named FILTER...    the test targets and SDK test files that may match a name
    select_tests.py changed            the checks that cover the difference from main
    select_tests.py audit < LIST       checks `named` against `cargo nextest list`, and prints
                                       the number of tests that need --long

Each output line is a kind and its arguments, separated by spaces.
"""

from __future__ import annotations

import json
import re
import subprocess
import sys
from collections.abc import Iterable, Iterator
from dataclasses import dataclass
from functools import cached_property
from pathlib import Path
from typing import Any

ROOT = Path(__file__).resolve().parents[3]
SUITES = "standfast-tests"
PYTHON_SDK = "shared/sdks/python"
TYPESCRIPT_SDK = "shared/sdks/typescript"
CONSOLE = "services/console"
API_SNAPSHOTS = "services/api/src/tests/snapshots/"
VECTORS = ("shared/attempt/vectors", "shared/sdks/vectors")
# Changes to these affect every package.
WORKSPACE_FILES = ("Cargo.toml", "Cargo.lock", "clippy.toml")
# Functions and modules, and the first argument of a macro such as `case!`, which names its test.
RUST_NAME = re.compile(r"(?:\bfn |\bmod |\bcase!\(\s*)(?:r#)?(\w+)")
# The arguments of `shards!` name a module and its tests.
RUST_SHARDS = re.compile(r"\bshards!\(([^)]*)\)")
PYTHON_NAME = re.compile(r"\bdef (test\w*)")


@dataclass(frozen=True)
class Target:
    """A Rust test executable."""

    package: str
    kind: str
    name: str
    source: Path

    @cached_property
    def files(self) -> list[Path]:
        is_root = self.source.name in ("lib.rs", "main.rs")
        return sorted(self.source.parent.rglob("*.rs")) if is_root else [self.source]

    @cached_property
    def names(self) -> str:
        text = "".join(file.read_text("utf-8") for file in self.files)
        return " ".join(RUST_NAME.findall(text) + RUST_SHARDS.findall(text))

    def may_match(self, pattern: str) -> bool:
        return all(part in self.names for part in pattern.split("::"))

    def __str__(self) -> str:
        return f"rust {self.package} {self.kind} {self.name}"


def output(*command: str) -> str:
    return subprocess.run(command, cwd=ROOT, check=True, text=True, stdout=subprocess.PIPE).stdout


def packages() -> list[Any]:
    metadata = output("cargo", "metadata", "--no-deps", "--format-version=1")
    return list(json.loads(metadata)["packages"])


def targets(packages: Iterable[Any]) -> list[Target]:
    return [
        Target(package["name"], target["kind"][0], target["name"], Path(target["src_path"]))
        for package in packages
        for target in package["targets"]
        if target["test"]
    ]


def named(patterns: list[str]) -> Iterator[str]:
    yield from (str(it) for it in targets(packages()) if any(map(it.may_match, patterns)))
    for file in sorted((ROOT / PYTHON_SDK).glob("tests/**/*.py")):
        tests = PYTHON_NAME.findall(file.read_text("utf-8"))
        is_test_file = file.name.startswith(("test_", "long_"))
        if is_test_file and any(it in name for it in patterns for name in [file.stem, *tests]):
            yield f"python {file.relative_to(ROOT / PYTHON_SDK)}"
    for package in (TYPESCRIPT_SDK, CONSOLE):
        for file in sorted((ROOT / package).glob("tests/**/*.test.ts*")):
            if any(pattern in file.name for pattern in patterns):
                yield f"node {package} {file.relative_to(ROOT / package)}"


def changed_files() -> list[str]:
    """Lists the files that differ from the main branch, or are not committed."""
    refs = output("git", "for-each-ref", "--format=%(refname:short)").split()
    main = next((ref for ref in ("origin/main", "main") if ref in refs), "HEAD")
    base = output("git", "merge-base", "HEAD", main).strip()
    tracked = output("git", "diff", "--name-only", "--no-renames", "-z", base)
    untracked = output("git", "ls-files", "--others", "--exclude-standard", "-z")
    return [file for file in (tracked + untracked).split("\0") if file]


def with_dependents(names: set[str], packages: list[Any]) -> set[str]:
    """Adds the packages that depend on these, directly, indirectly or only in their tests."""
    found = {
        package["name"]
        for package in packages
        if any(dependency["name"] in names for dependency in package["dependencies"])
    }
    return names if found <= names else with_dependents(names | found, packages)


def changed(files: list[str], packages: list[Any]) -> Iterator[str]:
    def touches(*prefixes: str) -> bool:
        return any(file.startswith(prefixes) for file in files)

    folders = {it["name"]: Path(it["manifest_path"]).parent.relative_to(ROOT) for it in packages}
    direct = {name for name, path in folders.items() if touches(f"{path}/", *WORKSPACE_FILES)}
    if touches("shared/sdks/vectors"):
        direct.add("standfast-sdk")
    if touches(f"{CONSOLE}/dist/"):
        direct.add("standfast-api")
    affected = with_dependents(direct, packages)
    yield from (f"package {name}" for name in sorted(affected - {SUITES}))
    # These suites take minutes, so only the modules of changed files run.
    for suite in targets(it for it in packages if it["name"] == SUITES):
        for path in sorted({ROOT / file for file in files} & set(suite.files)):
            module = path.relative_to(suite.source.parent).with_suffix("").parts
            if module != ("main",):
                yield f"module {suite.name} {'::'.join(it for it in module if it != 'mod')}::"
    if touches(PYTHON_SDK, *VECTORS, "examples/"):
        yield "module e2e sdks::python::"
    if touches("shared/sdks/", "tests/e2e/sdks/replay/", "tests/fixtures/journals/"):
        yield "module e2e sdks::replay::"
    if touches("tests/e2e/events/", "examples/orders/"):
        yield "module e2e sdks::events::"
    if touches(TYPESCRIPT_SDK, *VECTORS):
        yield f"node {TYPESCRIPT_SDK}"
    if touches(CONSOLE, f"{TYPESCRIPT_SDK}/src", "examples/web-chat/"):
        yield f"node {CONSOLE}"
    if any(file.endswith(".md") for file in files) or touches("tests/e2e/docs/"):
        yield "module e2e docs::"
    scripts = (PYTHON_SDK, ".ci/", "examples/", "services/release/", "tests/run", "tests/scripts/")
    references = (TYPESCRIPT_SDK, "shared/sdk/src/", "docs/reference/", API_SNAPSHOTS)
    if any(file.endswith(".py") for file in files) or touches(*scripts, *references):
        yield "scripts"
    if files:
        yield "module conformance tidy::"


def audit(listing: Any) -> Iterator[str]:
    """Fails if `named` would miss a test, because a filter would then hide it."""
    known = {(it.package, it.kind, it.name): it for it in targets(packages())}
    deferred = 0
    for suite in listing["rust-suites"].values():
        for name, test in suite.get("testcases", {}).items():
            target = known[suite["package-name"], suite["kind"], suite["binary-name"]]
            if not target.may_match(name):
                sys.exit(f"./tests/run {name} would not find its test; update {__file__}")
            deferred += test["filter-match"]["status"] != "matches"
    yield str(deferred)


def main() -> None:
    match sys.argv[1:]:
        case ["named", *patterns]:
            lines = named(patterns)
        case ["changed"]:
            lines = changed(changed_files(), packages())
        case ["audit"]:
            lines = audit(json.load(sys.stdin))
        case _:
            sys.exit(__doc__)
    for line in lines:
        print(line)


if __name__ == "__main__":
    main()
