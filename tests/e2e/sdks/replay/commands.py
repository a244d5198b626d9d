"""The commands that start a worker on the source of an SDK, which need not be this checkout's."""

from __future__ import annotations

import subprocess
import sys
from pathlib import Path

HERE = Path(__file__).resolve().parent
SDKS = HERE.parents[3] / "shared/sdks"


def python_worker(module: str, sdks: Path) -> list[str]:
    paths = [str(HERE), str(sdks / "python/src")]
    script = f"import sys; sys.path[:0] = {paths}; import {module}; {module}.serve()"
    return [sys.executable, "-c", script]


def typescript_worker(entry: Path, sdks: Path, folder: Path) -> list[str]:
    modules = SDKS / "typescript/node_modules"
    (folder / "node_modules").symlink_to(modules)
    command = [
        *(str(modules / ".bin/esbuild"), str(entry), "--outfile=worker.mjs", "--log-level=error"),
        *("--bundle", "--packages=external", "--platform=node", "--format=esm", "--target=node26"),
        f"--alias:standfast={sdks / 'typescript/src/index.ts'}",
        f"--alias:standfast/ai={sdks / 'typescript/src/ai.ts'}",
        f"--alias:steps={HERE / 'typescript_steps.ts'}",
    ]
    subprocess.run(command, cwd=folder, check=True)
    return ["node", "worker.mjs"]
