"""Separates a step's stored arguments from its instance and its injected dependencies."""

from __future__ import annotations

from .handlers import StepHandler


class DefinedStep(StepHandler):
    """The handler of an `@app.step`."""

    #: Whether the step can run after its task was cancelled or has failed.
    is_cleanup = False
