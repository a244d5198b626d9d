"""Recognizes credentials, which are neither stored nor part of a digest."""

from __future__ import annotations

import functools
import os
import re
from typing import Any

NOT_COVERED = "(not covered by this approval)"

ENVIRONMENT_CHARS_MIN = 8
EMBEDDED_CHARS_MIN = 16
"""Shorter values of environment variables may equal a string, or occur in it, by chance."""

_PASSWORD = re.compile(r"(password|passwd|passphrase|(^|_)(pwd?|pin|cvv|cvc|otp))(_?\d+|_hash)?$")
_SECRET = re.compile(
    r"(^|_)(secrets?|credentials?|creds|authorization|auth|bearer|jwt|dsn|cookies?|passwords"
    r"|(api|access|private|secret|signing|encryption|auth|master|ssh)_?keys?)(_?\d+)?$"
)
_TOKEN = re.compile(r"(^|_)token$")
_BUSINESS_TOKEN = re.compile(
    r"(^|_)(card|payment|source|page|next|continuation|cursor|sync|idempotency|stop|eos)_token$"
)
_TICKER = re.compile(r"[A-Z]{2,6}")
_WORD_START = re.compile(r"(?<=[a-z0-9])(?=[A-Z])|[^A-Za-z0-9]+")
_CREDENTIAL = re.compile(
    r"""
    \b(?: [sr]k_(?:live|test)_\w+ | whsec_\w+ | sk-(?:ant-|proj-)[\w-]+ | sk-[A-Za-z0-9]{20,}
        | gh[pousr]_\w{20,} | github_pat_\w+ | glpat-[\w-]+ | hf_[A-Za-z]{30,} | xox[a-z]-[\w-]+
        | A[KS]IA[A-Z0-9]{16} | AIza[\w-]{35} | SG\.[\w-]{16,}\.[\w-]+
        | eyJ[\w-]{8,2000}\.[\w-]+\.[\w-]* )
    | (?<=\bBearer\ )[\w.~+/=-]{8,} | (?<=^Basic\ )[A-Za-z0-9+/]{12,}=*$
    | -----BEGIN\ [A-Z\ ]*PRIVATE\ KEY[\s\S]*
    | (?<=hooks\.slack\.com/services/)\S+
    """,
    re.VERBOSE,
)
_ASSIGNED = re.compile(
    r"""(://[^/@\s:]*:)[^/\s]*(?=@)
    | ((?:password|pwd|secret|api_?key|accountkey|access_token|[?&](?:token|sig|signature))=)
      [^\s&;]+""",
    re.VERBOSE | re.IGNORECASE,
)


def is_secret(name: str, value: Any) -> bool:
    """Whether a value's name says that it is a credential. Flags and counts are not."""
    kind, words = type(value), _words(name)
    if value is None or kind is bool:
        return False
    if _PASSWORD.search(words):
        return True
    if _TOKEN.search(words) and not _BUSINESS_TOKEN.search(words):
        return not issubclass(kind, (int, float)) and not (kind is str and _TICKER.fullmatch(value))
    return bool(_SECRET.search(words)) and not issubclass(kind, (int, float))


def environment_secrets() -> frozenset[str]:
    """Returns the credentials in the environment, which the code may hold under any name."""
    variables = (it for it in os.environ.items() if it[0] != "PWD")
    named = (value for name, value in variables if name.endswith("_KEY") or is_secret(name, value))
    return frozenset(value for value in named if len(value) >= ENVIRONMENT_CHARS_MIN)


def redacted(text: str, secrets: frozenset[str]) -> str:
    """Replaces only the credentials in a string, so that the rest stays covered."""
    if text in secrets:
        return NOT_COVERED
    text = text.replace("\0", "\\0")  # NUL marks a credential until all patterns have been applied.
    for secret in sorted(it for it in secrets if len(it) >= EMBEDDED_CHARS_MIN and it in text):
        text = text.replace(secret, "\0")
    text = _ASSIGNED.sub(lambda found: f"{found[1] or found[2]}\0", _CREDENTIAL.sub("\0", text))
    return text.replace("\0", NOT_COVERED)


@functools.lru_cache(maxsize=4096)
def _words(name: str) -> str:
    return _WORD_START.sub("_", name[-80:]).lower().strip("_")
