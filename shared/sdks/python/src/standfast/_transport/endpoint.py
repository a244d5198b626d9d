"""The server's address and credentials, from arguments, the environment or a data folder."""

from __future__ import annotations

import base64
import json
import os
import re
from dataclasses import dataclass, field
from pathlib import Path
from urllib.parse import urlsplit
from urllib.request import getproxies, proxy_bypass

from yarl import URL

from ..errors import ConfigurationError

DEFAULT_URL = "http://127.0.0.1:8080"

_LOOPBACK = re.compile(r"(localhost|127(\.\d+){3}|\[::1\])(:\d+)?(/.*)?")


@dataclass(frozen=True)
class Endpoint:
    """A base URL and the headers that authenticate requests to it."""

    url: str
    headers: dict[str, str] = field(repr=False)


@dataclass(frozen=True)
class Target:
    """Where to look for the server: in `folder` first, then at `address`."""

    folder: Path | None
    address: Endpoint | None

    @classmethod
    def of(cls, url: str | None, token: str | None) -> Target:
        if checked := cls._of_check():
            return checked
        url = str(url or os.environ.get("STANDFAST_URL", "")).strip()
        token = os.environ.get("STANDFAST_TOKEN", "") if token is None else token
        return cls(None if url else cls.local(None).folder, _endpoint(url or DEFAULT_URL, token))

    @classmethod
    def local(cls, folder: str | Path | None) -> Target:
        if checked := cls._of_check():
            return checked
        if folder is None:
            folder = os.environ.get("STANDFAST_DATA") or ".standfast"
        return cls(Path(folder).expanduser().absolute(), None)

    @classmethod
    def _of_check(cls) -> Target | None:
        """`standfast check` must reach a worker that has the production URL in its code."""
        url, token = (os.environ.get(f"STANDFAST_CHECK_{name}", "") for name in ("URL", "TOKEN"))
        return cls(None, _endpoint(url, token)) if url else None

    def read_folder(self) -> Endpoint | None:
        """Returns the endpoint that `standfast dev` wrote, which may be stale."""
        if self.folder is None:
            return None
        try:
            written = json.loads((self.folder / "endpoint").read_bytes())
            found = _endpoint(written["url"], written["token"])
        except (OSError, ValueError, KeyError, TypeError):
            return None
        if not written.get("works", True):  # A CLI command has opened the folder briefly.
            return None
        # A token that the user chose is never replaced by the folder's admin token.
        if self.address and self.address.headers:
            return Endpoint(found.url, self.address.headers)
        return found

    def proxy(self) -> str | None:
        """Returns the environment's proxy. Only an explicit URL is reached through one."""
        if self.folder or not self.address:
            return None
        address, proxies = urlsplit(self.address.url), getproxies()
        proxy = proxies.get(address.scheme) or proxies.get("all")
        if not proxy or proxy_bypass(address.netloc):
            return None
        scheme, _, rest = proxy.rpartition("://")
        if scheme not in ("", "http", "https"):
            raise ConfigurationError(
                f"the proxy must be an http:// or https:// URL, not {scheme}://; "
                "change it, or add the API's host to NO_PROXY"
            )
        return f"{scheme or 'http'}://{rest}"


def clean_token(token: str) -> str:
    """Removes surrounding whitespace, such as the newline at the end of a secret file."""
    token = token.strip()
    if not re.fullmatch("[!-~]*", token):
        raise ConfigurationError("the token must consist of ASCII characters without whitespace")
    return token


def _endpoint(url: str, token: str) -> Endpoint:
    try:
        parsed = URL(f"http://{url}" if _LOOPBACK.fullmatch(url) else url)
    except ValueError:
        parsed = URL()
    if parsed.scheme not in ("http", "https") or not parsed.host or parsed.query or parsed.fragment:
        # The URL is not echoed: it may contain a password, or be a token in the wrong argument.
        raise ConfigurationError(
            "the URL (`url` or STANDFAST_URL) must be http:// or https:// followed by a host and "
            "an optional port and path, such as https://standfast.example.com"
        )
    token = clean_token(token)
    headers = {"Authorization": f"Bearer {token}"} if token else {}
    if parsed.user:
        login = f"{parsed.user}:{parsed.password or ''}".encode()
        headers = {"Authorization": f"Basic {base64.b64encode(login).decode()}"}
    return Endpoint(str(parsed.with_user(None)).rstrip("/"), headers)
