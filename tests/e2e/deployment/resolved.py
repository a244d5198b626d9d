"""compose.yaml as Compose resolves it. Provided by tests/scripts/deployment."""

import os
from pathlib import Path
from typing import Any

import yaml

ROOT = Path(__file__).resolve().parents[3]
# Compose's output escapes dollar signs again.
SERVICES: dict[str, Any] = yaml.safe_load(os.environ["RESOLVED_COMPOSE"].replace("$$", "$"))[
    "services"
]
PROCESSES = ["api", "scheduler", "worker-default", "worker-research"]


def command_line(name: str) -> list[str]:
    """Returns what a Standfast service's container runs under its init process."""
    init, separator, *entrypoint = SERVICES[name]["entrypoint"]
    assert (init, separator) == ("tini", "--")
    return [*entrypoint, *SERVICES[name]["command"]]
