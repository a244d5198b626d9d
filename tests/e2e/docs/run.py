#!/usr/bin/env python3
"""Tests the documentation: run.py [PAGE...]

Runs the examples of the manual, and checks the links of all Markdown files and llms.txt.
"""

import os
import sys
import unittest
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from blocks import PageError, parse
from links import broken_links
from sources import missing_holds, missing_tests
from terminal import ROOT, run_page
from test_runner import RunnerTests

PARALLEL_PAGES = 3
GUARANTEES = ROOT / "docs/guarantees.md"
TROUBLESHOOTING = ROOT / "docs/troubleshooting.md"
HOLD_REASONS = ROOT / "shared/domain/src/state/hold.rs"
EXECUTED_PAGES = [
    ROOT / "README.md",
    ROOT / "docs/tutorial.md",
    ROOT / "docs/concepts.md",
    GUARANTEES,
    TROUBLESHOOTING,
    *sorted(ROOT.glob("docs/guides/*.md")),
    ROOT / "docs/reference/handlers.md",
    *sorted(ROOT.glob("docs/reference/*-values.md")),
    ROOT / "shared/sdks/python/README.md",
    ROOT / "shared/sdks/typescript/README.md",
]


def markdown_files() -> Iterator[Path]:
    for folder, children, files in os.walk(ROOT):
        children[:] = [
            name for name in children if name not in ("target", "node_modules") and name[0] != "."
        ]
        yield from (Path(folder, name) for name in files if name.endswith((".md", "llms.txt")))


def check_page(page: Path) -> bool:
    name = os.path.relpath(page, ROOT)
    try:
        blocks = parse(page.read_text("utf-8"))
        if blocks:
            run_page(blocks)
    except PageError as error:
        print(f"FAILED {name}, {error}", flush=True)
        return False
    print(f"ok     {name} ({len(blocks)} blocks)", flush=True)
    return True


def reference_errors(page: Path) -> Iterator[str]:
    yield from (f"broken link: {link}" for link in broken_links(page))
    if page == GUARANTEES:
        yield from missing_tests(page)
    if page == TROUBLESHOOTING:
        yield from missing_holds(page.read_text("utf-8"), HOLD_REASONS.read_text("utf-8"))


def main() -> int:
    selected = [Path(argument).resolve() for argument in sys.argv[1:]]
    pages = selected or EXECUTED_PAGES
    with ThreadPoolExecutor(PARALLEL_PAGES) as pool:
        results = list(pool.map(check_page, pages))
    for page in selected or markdown_files():
        for error in reference_errors(page):
            print(f"FAILED {os.path.relpath(page, ROOT)}, {error}")
            results.append(False)
    if not selected:
        suite = unittest.defaultTestLoader.loadTestsFromTestCase(RunnerTests)
        results.append(unittest.TextTestRunner().run(suite).wasSuccessful())
    return 0 if all(results) else 1


if __name__ == "__main__":
    sys.exit(main())
