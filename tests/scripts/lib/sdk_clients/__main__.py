"""Writes the generated files, or checks that they are up to date."""

import argparse
import subprocess
import sys
from pathlib import Path

from . import python_methods, python_types, typescript_methods
from .document import ROOT

COMMAND = "tests/scripts/sdk-clients"
NOTICE = f"Generated from the OpenAPI document by {COMMAND}. Do not edit."
PYTHON, TYPESCRIPT = ROOT / "shared/sdks/python", ROOT / "shared/sdks/typescript"
FILES = {
    PYTHON / "src/standfast/types/_responses.py": python_types.render,
    PYTHON / "src/standfast/_client/routes.py": python_methods.render,
    TYPESCRIPT / "src/client/routes.ts": typescript_methods.render,
}


def formatted(path: Path, source: str) -> bytes:
    if path.suffix == ".py":
        comment, folder = "#", PYTHON
        command = [sys.executable, "-m", "ruff", "format", "--no-cache", "--stdin-filename"]
    else:
        comment, folder = "//", TYPESCRIPT
        command = ["node_modules/.bin/biome", "format", "--stdin-file-path"]
    content = f"{comment} {NOTICE}\n{source}\n".encode()
    return subprocess.check_output([*command, str(path)], input=content, cwd=folder)


def main() -> None:
    parser = argparse.ArgumentParser(prog=COMMAND)
    parser.add_argument("--check", action="store_true")
    is_check = parser.parse_args().check
    stale = []
    for path, render in FILES.items():
        content = formatted(path, render())
        if not is_check:
            path.write_bytes(content)
        elif not path.exists() or path.read_bytes() != content:
            stale.append(f"{path.relative_to(ROOT)} is out of date; run {COMMAND}")
    if stale:
        sys.exit("\n".join(stale))


main()
