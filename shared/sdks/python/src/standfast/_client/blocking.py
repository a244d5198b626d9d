"""Blocking versions of the operations."""

from .operations import Operations
from .routes import BlockingRoutes
from .wrappers import _iterator, _method


class BlockingOperations(BlockingRoutes):
    _operations: Operations

    @property
    def _async(self) -> Operations:
        return self._operations

    close = _method(Operations.close)
    submit = _method(Operations.submit)
    events = _iterator(Operations.events)
    stream = _iterator(Operations.stream)
    wait = _method(Operations.wait)
    children = _iterator(Operations.children)
    journal = _method(Operations.journal)
    logs = _method(Operations.logs)
    follow_logs = _iterator(Operations.follow_logs)
    list = _iterator(Operations.list)
    search = _iterator(Operations.search)
    change_limit = _method(Operations.change_limit)
    tenant_budget = _method(Operations.tenant_budget)
    set_tenant_budget = _method(Operations.set_tenant_budget)
    apply_schedule = _method(Operations.apply_schedule)
    preview_schedule = _method(Operations.preview_schedule)
    backfill_schedule = _method(Operations.backfill_schedule)
    apply_trigger = _method(Operations.apply_trigger)
    send_event = _method(Operations.send_event)
    report = _method(Operations.report)
    answer = _method(Operations.answer)
    signal = _method(Operations.signal)
