"""Installs the packages that the benchmarks run."""

import subprocess
import sys
from collections.abc import Sequence
from pathlib import Path

ROOT = Path(__file__).resolve().parents[3]


def install(home: Path, python: Sequence[str] = (), node: Sequence[str] = ()) -> None:
    """Installs this checkout's SDKs from their packages, and the given peers."""

    def call(*command: str | Path, cwd: Path = home) -> None:
        subprocess.run(command, cwd=cwd, check=True, stdout=subprocess.DEVNULL)

    home.mkdir(parents=True, exist_ok=True)
    sdks = ROOT / "shared/sdks"
    call(sys.executable, "-m", "venv", "venv")
    call("venv/bin/pip", "install", "--disable-pip-version-check", *python, sdks / "python")
    if not (sdks / "typescript/node_modules").exists():
        call("npm", "ci", cwd=sdks / "typescript")
    call("npm", "pack", "--silent", "--pack-destination", home, cwd=sdks / "typescript")
    if not (home / "package.json").exists():
        (home / "package.json").write_text("{}")
    call("npm", "install", "--ignore-scripts", *node, *home.glob("standfast-*.tgz"))
