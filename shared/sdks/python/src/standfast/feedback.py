"""The result of `propose` for a value that was not accepted."""

from __future__ import annotations

from dataclasses import dataclass


@dataclass(frozen=True)
class Feedback:
    """Why a check or a reviewer did not accept a result."""

    message: str
    #: The ID of the call that rejected the result, such as `run_tests-1`.
    step: str
    #: The number of rejected proposals so far, starting at 1.
    round: int
    #: The reviewer who rejected it, such as `user:ana`.
    by: str | None = None

    def __str__(self) -> str:
        return self.message
