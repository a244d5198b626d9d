"""Reads methods.toml, whose first lines describe its keys."""

import re
from dataclasses import dataclass

from .document import SCHEMAS, Json, Operation, fields_of, operation, read_table


@dataclass(frozen=True)
class Method:
    name: str
    doc: str
    operation: Operation
    #: The names of the path's placeholders, in order.
    path: list[str]
    #: The parameters after those, or `None` for the language's default.
    parameters: list[str] | None
    omitted: list[str]
    #: At most one of these three is set.
    field: str | None
    items: str | None
    is_total: bool
    is_idempotent: bool

    @property
    def segments(self) -> str:
        """The path as a list of expressions, which both languages write alike."""
        names = iter(self.path)
        return ", ".join(
            next(names) if it[0] == "{" else f'"{it}"' for it in self.operation.segments
        )

    @property
    def selected(self) -> Json:
        """The schema of the response's `field` or `items`."""
        response = SCHEMAS[self.operation.response or ""]
        return fields_of(response)[self.field or self.items or ""].schema


def read(language: str) -> list[Method]:
    entries = read_table("methods.toml").items()
    return [_method(name, it, language) for name, it in entries if it.get(language) is not False]


def _method(name: str, entry: Json, language: str) -> Method:
    found = operation(entry["operation"])
    placeholders = [it[1:-1] for it in found.segments if it[0] == "{"]
    # The SDK pages through a list or a bulk change itself.
    paging = list(found.fields) if "items" in entry else ["cursor"] if "total" in entry else []
    return Method(
        name,
        (entry.get(f"{language}_doc") or entry["doc"]).strip(),
        found,
        entry.get("path", ["task" if it == "id" else it for it in placeholders]),
        entry.get(language),
        [*paging, *entry.get("omit", [])],
        entry.get("field"),
        entry.get("items"),
        entry.get("total", False),
        entry.get("idempotent", True),
    )


def split(parameter: str) -> tuple[str, str]:
    """Separates a parameter's name from the type and default that the table gives it."""
    name, rest = re.split(r"(?![\w.])", parameter, maxsplit=1)
    return name, rest
