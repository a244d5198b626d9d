#!/usr/bin/env python3
"""Receives webhooks, verifies their signatures and prints each event once.

    standfast webhook add me http://127.0.0.1:9000/        prints a key
    STANDFAST_WEBHOOK_SECRET=whsec_… python3 webhook.py --port 9000

Standfast needs --allow-private-addresses to reach this address.
"""

from __future__ import annotations

import argparse
import base64
import hashlib
import hmac
import json
import os
import time
from email.message import Message
from http.server import BaseHTTPRequestHandler, HTTPServer
from typing import ClassVar

# Older signatures are rejected, to prevent replays.
TOLERANCE_SECONDS = 300


def is_genuine(secret: str, headers: Message, body: bytes) -> bool:
    """Verifies a Standard Webhooks signature: HMAC-SHA256 over ID, timestamp and body."""
    key = base64.b64decode(secret.removeprefix("whsec_"))
    event_id, sent_at = headers.get("webhook-id", ""), headers.get("webhook-timestamp", "0")
    if not sent_at.isdigit() or abs(time.time() - int(sent_at)) > TOLERANCE_SECONDS:
        return False
    signed = f"{event_id}.{sent_at}.".encode() + body
    right = "v1," + base64.b64encode(hmac.digest(key, signed, hashlib.sha256)).decode()
    found = headers.get("webhook-signature", "").split(" ")
    return any(hmac.compare_digest(right.encode(), one.encode()) for one in found)


class Receiver(BaseHTTPRequestHandler):
    """Returns 204 for an accepted event. Standfast retries after an error."""

    secret = ""
    seen: ClassVar[set[str]] = set()

    def do_POST(self) -> None:
        body = self.rfile.read(int(self.headers.get("content-length", "0")))
        if not is_genuine(self.secret, self.headers, body):
            self.send_error(401, "invalid signature")
            return
        event_id = self.headers["webhook-id"]
        if event_id not in self.seen:  # duplicates have the same ID
            self.seen.add(event_id)
            print(json.dumps(json.loads(body)), flush=True)
        self.send_response(204)
        self.end_headers()

    def log_message(self, format: str, *args: object) -> None:
        """Suppresses the request log."""


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0] if __doc__ else None)
    parser.add_argument("--port", type=int, default=9000)
    arguments = parser.parse_args()
    Receiver.secret = os.environ["STANDFAST_WEBHOOK_SECRET"]
    HTTPServer(("127.0.0.1", arguments.port), Receiver).serve_forever()


if __name__ == "__main__":
    main()
