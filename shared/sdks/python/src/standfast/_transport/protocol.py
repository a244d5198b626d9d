"""The protocol version that the SDK and the server exchange in every request and response."""

from ..errors import ConfigurationError

HEADER = "Standfast-Protocol"
VERSION = "1"


class ProtocolMismatch(ConfigurationError):
    """Not an `ApiError`, so that no caller blames the request's content."""
