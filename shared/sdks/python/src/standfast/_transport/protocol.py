"""The protocol version that the SDK and the server exchange in every request and response."""

from collections.abc import Mapping

from ..errors import ConfigurationError

HEADER = "Standfast-Protocol"
VERSION = "1"

MEDIA_TYPES = (
    "application/json",
    "application/x-ndjson",
    "application/octet-stream",
    "text/event-stream",
)
"""Those of the API. A successful response of another type, without the header, is a proxy's."""


class ProtocolMismatch(ConfigurationError):
    """Not an `ApiError`, so that no caller blames the request's content."""


def refuse_older_server(url: str, status: int, headers: Mapping[str, str]) -> None:
    """Checks a successful response. A server with another version refuses the request itself."""
    is_api = status == 204 or headers.get("Content-Type", "").startswith(MEDIA_TYPES)
    if is_api and HEADER not in headers:
        raise ProtocolMismatch(
            f"the server at {url} is older than this SDK, because it sent no {HEADER} header; "
            "upgrade the server first"
        )
