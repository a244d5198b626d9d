"""The published values and labels of a simulated task."""

from __future__ import annotations

from dataclasses import dataclass, field, replace

from .._codec import dumps
from .._worker.costs import NAME
from ..types import Json

PUBLISHED_BYTES_MAX = 64 << 10
"""The server's limit."""


@dataclass
class Published:
    labels: Json
    values: Json = field(default_factory=dict)

    def apply(self, args: Json) -> None:
        self.values = _changed(self.values, args.get("values", {}))
        self.labels = _changed(self.labels, args.get("labels", {}))

    def problem(self, publications: list[Json]) -> str | None:
        """Returns why the server would reject these calls."""
        after = replace(self)
        for args in publications:
            after.apply(args)
        if "" in after.values:
            return "a published value needs a key"
        for name, value in after.labels.items():
            if not NAME.fullmatch(name) or isinstance(value, (list, dict)):
                return f"label `{name}` must have a valid name and a string as its value"
        if (size := len(dumps(after.values))) > PUBLISHED_BYTES_MAX:
            return f"a task's published values can have 64 KiB together, not {size} bytes"
        return None


def _changed(old: Json, changes: Json) -> Json:
    return {key: value for key, value in (old | changes).items() if value is not None}
