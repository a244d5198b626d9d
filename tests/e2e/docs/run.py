#!/usr/bin/env python3
"""Tests the documentation: run.py [PAGE...]

Runs the examples of the README and the guides, and checks the links of all Markdown files.
"""

import os
import sys
import unittest
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from blocks import PageError, parse
from links import broken_links
from terminal import ROOT, run_page
from test_runner import RunnerTests

PARALLEL_PAGES = 3


def markdown_files() -> Iterator[Path]:
    for folder, children, files in os.walk(ROOT):
        children[:] = [
            name for name in children if name not in ("target", "node_modules") and name[0] != "."
        ]
        yield from (Path(folder, name) for name in files if name.endswith(".md"))


def check_page(page: Path) -> bool:
    name = os.path.relpath(page, ROOT)
    try:
        blocks = parse(page.read_text("utf-8"))
        run_page(blocks)
    except PageError as error:
        print(f"FAILED {name}, {error}", flush=True)
        return False
    print(f"ok     {name} ({len(blocks)} blocks)", flush=True)
    return True


def main() -> int:
    selected = [Path(argument) for argument in sys.argv[1:]]
    pages = selected or [ROOT / "README.md", *sorted(ROOT.glob("docs/guides/*.md"))]
    with ThreadPoolExecutor(PARALLEL_PAGES) as pool:
        results = list(pool.map(check_page, pages))
    for page in selected or markdown_files():
        for link in broken_links(page):
            print(f"FAILED {os.path.relpath(page, ROOT)}, broken link: {link}")
            results.append(False)
    if not selected:
        suite = unittest.defaultTestLoader.loadTestsFromTestCase(RunnerTests)
        results.append(unittest.TextTestRunner().run(suite).wasSuccessful())
    return 0 if all(results) else 1


if __name__ == "__main__":
    sys.exit(main())
