"""Reads the TypeScript SDK's exports, which a script in that package gets from the compiler."""

import json
import subprocess

from .symbols import ROOT, Symbol

SDK = ROOT / "shared/sdks/typescript"


def read() -> list[Symbol]:
    output = subprocess.check_output(["node", "tests/exports.ts"], cwd=SDK)
    return list(json.loads(output, object_hook=lambda fields: Symbol(**fields)))
