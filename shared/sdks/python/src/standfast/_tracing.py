"""Connects the application's OpenTelemetry spans to a task's trace, if it uses OpenTelemetry."""

from __future__ import annotations

import functools
import sys
from collections.abc import Callable


def trace_fields() -> dict[str, str]:
    """Returns the current span's `traceparent`, as a field of a submission."""
    if "opentelemetry.trace" not in sys.modules:  # Then no span can be current.
        return {}
    from opentelemetry.trace.propagation.tracecontext import TraceContextTextMapPropagator

    carrier: dict[str, str] = {}
    TraceContextTextMapPropagator().inject(carrier)
    return {name: value for name, value in carrier.items() if name == "traceparent"}


def continue_trace(traceparent: str | None) -> None:
    """Makes an attempt the current span. Call it in the attempt's own `contextvars.Context`."""
    if traceparent and (attach := _attacher()):
        attach(traceparent)


@functools.cache
def _attacher() -> Callable[[str], object] | None:
    try:
        from opentelemetry.context import attach, get_current
        from opentelemetry.trace.propagation.tracecontext import TraceContextTextMapPropagator
    except ImportError:
        return None
    extract = TraceContextTextMapPropagator().extract
    return lambda traceparent: attach(extract({"traceparent": traceparent}, get_current()))
