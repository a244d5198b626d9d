"""A journal, as the client assembles it from its pages."""

from typing import Any

from typing_extensions import NotRequired, TypedDict

from ._responses import Json


class Journal(TypedDict):
    """A function's settled calls in order, and the IDs of its open calls."""

    function: str
    input: Any
    entries: list[Json]
    open: list[str]
    step: NotRequired[str]
    #: The version of the replay rules under which it was recorded. The default is 1.
    runtime: NotRequired[int]
    #: The Unix time at which the function's clock starts, and the seed of its random numbers.
    started_at_ms: NotRequired[int]
    seed: NotRequired[str]
    tenant: NotRequired[str]
    user: NotRequired[str]
