"""Exceptions keep their class and attributes on their way through the journal."""

import json
from builtins import ExceptionGroup
from typing import Any

import anthropic
import httpx2
import openai
import pytest

from standfast import StepFailed
from standfast._agents.failures import describe_error, rebuild_error, restored, stored_failure
from standfast._worker.outcomes import completion_of


def replayed(error: Exception) -> Any:
    stored = json.dumps(completion_of(stored_failure(error)))
    assert "hunter2" not in stored
    return restored(StepFailed({"step": "model-1", "status": "failed", **json.loads(stored)}))


def refusal(library: Any, message: str) -> Any:
    url, body = "http://me:hunter2@127.0.0.1/v1?key=hunter2", {"code": "long", "message": message}
    request = httpx2.Request("POST", url, headers={"x-api-key": "hunter2"})
    headers = {"x-request-id": "r1", "request-id": "r1", "set-cookie": "hunter2"}
    response = httpx2.Response(400, headers=headers, json=body, request=request)
    return library.BadRequestError(message, response=response, body=body)


@pytest.mark.parametrize("library", [openai, anthropic])
def test_a_provider_error_keeps_its_details_and_is_permanent(library: Any) -> None:
    error = replayed(original := refusal(library, "too long"))
    assert type(error) is library.BadRequestError
    assert (str(error), error.status_code, error.request_id) == (str(original), 400, "r1")
    assert error.body == error.response.json() == original.body
    assert completion_of(error)["outcome"]["class"] == "permanent"


def test_a_large_error_is_shortened() -> None:
    assert replayed(refusal(openai, '"é' * 50_000)).code == "long"


def test_causes_groups_and_local_classes_are_restored() -> None:
    class Local(KeyError):
        pass

    group = ExceptionGroup("all failed", [Local("a"), FileNotFoundError(2, "missing", "a.txt")])
    group.__cause__ = refusal(openai, "no")
    error = replayed(group)
    assert (repr(error), error.__cause__.code) == (repr(group), "long")
    assert isinstance(error.exceptions[0], KeyError)
    assert str(error.exceptions[1]) == str(group.exceptions[1])


@pytest.mark.parametrize("path", ["builtins:dict", "builtins:SystemExit", "not_imported:Error"])
def test_only_an_imported_exception_class_is_rebuilt(path: str) -> None:
    assert rebuild_error(describe_error(ValueError()) | {"classes": [path]}) is None
