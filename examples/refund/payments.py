#!/usr/bin/env python3
"""A mock payment service that can lose a response.

GET /orders/ID returns an order. POST /refunds pays once per `Idempotency-Key`; for 1,300 cents, it
pays and then disconnects. GET /refunds lists the payments by key.

Prints its address when it is ready.
"""

from __future__ import annotations

import argparse
import json
import threading
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import ClassVar

# A refund of this amount is paid without a response.
SILENT_CENTS = 1300


class Payments(BaseHTTPRequestHandler):
    """Handles one request."""

    paid: ClassVar[dict[str, dict[str, object]]] = {}
    lock = threading.Lock()

    def do_GET(self) -> None:  # the name is prescribed by the base class
        if self.path == "/refunds":
            self.answer(200, self.paid)
        elif self.path.startswith("/orders/"):
            self.answer(200, {"order": self.path.rpartition("/")[2], "paid_cents": 4200})
        else:
            self.answer(404, {"error": "there are /orders/ID and /refunds"})

    def do_POST(self) -> None:
        body = json.loads(self.rfile.read(int(self.headers.get("Content-Length", "0"))))
        key = self.headers.get("Idempotency-Key", "")
        if not key:
            self.answer(400, {"error": "an Idempotency-Key is required"})
            return
        with self.lock:
            is_new = key not in self.paid
            refund = self.paid.setdefault(key, {"id": f"re_{len(self.paid) + 1}", **body})
        if is_new and body.get("cents") == SILENT_CENTS:
            self.close_connection = True
            self.connection.close()
            return
        self.answer(201, refund)

    def answer(self, status: int, body: object) -> None:
        content = json.dumps(body).encode()
        self.send_response(status)
        self.send_header("Content-Type", "application/json")
        self.send_header("Content-Length", str(len(content)))
        self.end_headers()
        self.wfile.write(content)


def main() -> None:
    parser = argparse.ArgumentParser(description=(__doc__ or "").partition("\n")[0])
    parser.add_argument("--port", type=int, default=8098, help="0 takes a free one (8098)")
    arguments = parser.parse_args()
    with ThreadingHTTPServer(("127.0.0.1", arguments.port), Payments) as server:
        print(f"http://127.0.0.1:{server.server_port}", flush=True)
        try:
            server.serve_forever()
        except KeyboardInterrupt:
            pass


if __name__ == "__main__":
    main()
