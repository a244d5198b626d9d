"""The options of scoped tokens."""

from collections.abc import Sequence
from uuid import UUID

from typing_extensions import TypedDict

from ._options import Duration


class TokenOptions(TypedDict, total=False):
    """Options of a scoped token or an approval link."""

    #: Any of `read`, `stream`, `send`, `stop`, `answer` and `modify`. The default is the first two.
    #: A link can `answer`, and optionally `modify`.
    can: Sequence[str]
    #: The end user who holds it. The default is the user of the handle or of `acting_for`.
    user: str | int | UUID
    groups: Sequence[str | int | UUID]
    #: By default 15 minutes and at most a day. For a link, 7 and 30 days.
    expires: Duration


class TaskTokenOptions(TokenOptions, total=False):
    """Options of a task's scoped token."""

    #: With `send`, the names of the signals that the token may send.
    signals: Sequence[str]
