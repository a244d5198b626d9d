#!/usr/bin/env python3
"""A Standfast worker that polls over HTTP, using only the standard library.

A handler takes the step's input and an Attempt, and returns the output. Exceptions are retried,
except as noted below. A long handler should call `attempt.heartbeat("row 400")` and check
`attempt.cancelled` regularly; the next attempt reads its progress from `attempt.last_details`.
`order` shows how to perform a side effect once. Exits with 1 after an error.
"""

import argparse
import http.client
import json
import os
import random
import signal
import sys
import threading
import time
import urllib.error
import urllib.parse
import urllib.request
import uuid

NOTICE_MS = 30_000  # long-poll duration for cancel notices
WAIT_MS = 10_000  # long-poll duration for claims
RESPONSE_SECONDS = 30  # response timeout, in addition to the long poll
GRACE_SECONDS = 20  # how long an attempt may continue after SIGTERM
WINDOW_SECONDS = 10  # how long after its intent an effect may be sent
REPORT_SECONDS = 600  # how long to retry reporting an effect's outcome


class Permanent(Exception):
    """Raised by a handler when another attempt would not help."""


class RateLimited(Exception):
    """Raised by a handler to retry after a delay in seconds."""

    def __init__(self, message, retry_after=None):
        super().__init__(message)
        self.retry_after = retry_after


class Cancelled(Exception):
    """Raised by a handler that ends because `attempt.cancelled` is set."""


def shout(text_input, attempt):
    attempt.log(f"attempt {attempt.number} shouts")
    return {"text": str(text_input["text"]).upper()}


def order(text_input, attempt):
    """Posts an order to the shop at `url`, which supports `Idempotency-Key`.

    An `idempotent` effect may be resent with its key. If the receiver does not deduplicate, use
    `irreversible`, so that an operator resolves an unknown outcome.
    """

    def send(key):
        body = json.dumps(text_input["order"]).encode()
        headers = {"Content-Type": "application/json", "Idempotency-Key": key}
        request = urllib.request.Request(text_input["url"], body, headers)
        try:
            with urllib.request.urlopen(request, timeout=RESPONSE_SECONDS) as response:
                return json.loads(response.read())
        except urllib.error.HTTPError as error:
            if error.code in (400, 422):
                raise NotLanded("refused", f"the shop returned {error.code}") from error
            raise  # uncertain; 409 means that the first request is still running
        except urllib.error.URLError as error:
            if isinstance(error.reason, ConnectionRefusedError):
                raise NotLanded("not_sent", "the shop is unreachable") from error
            raise  # uncertain

    return attempt.effect("order", "idempotent", text_input["order"], send)


HANDLERS = {"shout": shout, "order": order}


class NotLanded(Exception):
    """Raised by `send` if the effect certainly did not happen.

    `how` is `not_sent` or `refused`. Any other exception leaves the effect uncertain.
    """

    def __init__(self, how, message):
        super().__init__(message)
        self.how = how


class Over(Exception):
    """The API ended the attempt, so nothing more is sent or reported."""


class Problem(Exception):
    """The API rejected the request."""

    def __init__(self, status, body):
        super().__init__(body.get("detail") or body.get("title") or f"status {status}")
        self.status = status
        self.kind = str(body.get("type", "")).rsplit("/", 1)[-1]
        still_runs = status == 409 and self.kind in ("", "about:blank")  # an earlier request
        self.passing = status == 429 or status >= 500 or still_runs


class Unreachable(Exception):
    """The API did not respond."""


class Api:
    def __init__(self, url, token):
        self.url, self.token = url.rstrip("/"), token

    def call(self, method, path, body=None, wait_ms=0, text=None, key=None):
        """Sends one request and returns the JSON response, or None if it is empty."""
        data, media_type = text, "text/plain; charset=utf-8"
        if body is not None:
            data, media_type = json.dumps(body, allow_nan=False).encode(), "application/json"
        headers = {"Authorization": f"Bearer {self.token}", "Content-Type": media_type}
        headers["Standfast-Protocol"] = "1"
        headers |= {"Idempotency-Key": key} if key else {}
        request = urllib.request.Request(self.url + path, data, headers, method=method)
        try:
            timeout = RESPONSE_SECONDS + wait_ms / 1000
            with urllib.request.urlopen(request, timeout=timeout) as response:
                answer = response.read()
                return json.loads(answer) if answer else None
        except urllib.error.HTTPError as error:
            raise Problem(error.code, problem_body(error)) from error
        except (OSError, ValueError, http.client.HTTPException) as error:
            raise Unreachable(str(error)) from error


def problem_body(error):
    try:
        body = json.loads(error.read())
    except (OSError, ValueError):
        return {}
    return body if isinstance(body, dict) else {}


def pauses():
    """Yields increasing delays, to avoid overloading a recovering API."""
    pause = 0.1
    while True:
        yield pause * random.uniform(0.75, 1)
        pause = min(pause * 2, 10)


class Attempt:
    """One claim. A thread sends its heartbeats until the outcome is reported."""

    def __init__(self, api, worker, claim, asked):
        self.api, self.claim, self.number = api, claim, claim["attempt"]
        self.holder = {"worker": worker, "attempt": claim["attempt"], "epoch": claim["epoch"]}
        self.path = "/v1/claims/" + "/".join(
            urllib.parse.quote(claim[part], safe="") for part in ("task", "step")
        )
        self.cancelled = threading.Event()  # handlers should check this regularly
        self.fenced = threading.Event()
        self.reported = threading.Event()
        self.ended = False  # the API ended the attempt in response to an intent
        self.under_way = False  # an effect is being sent or reported
        self.log_bytes = 0
        self.last_details = claim.get("last_details")  # the previous attempt's progress
        self.details = self.told = None
        self.started = self.heard = time.monotonic()
        self.holds_until = asked + claim["expires_ms"] / 1000  # the claim is exclusive until then
        self.due = threading.Event()  # requests an immediate heartbeat
        threading.Thread(target=self.beat, daemon=True).start()
        threading.Thread(target=self.listen, daemon=True).start()

    def listen(self):
        """Waits for a cancel notice, then triggers a heartbeat to confirm it."""
        query = urllib.parse.urlencode({**self.holder, "wait_ms": NOTICE_MS})
        for pause in pauses():
            began = time.monotonic()
            try:
                while not self.reported.is_set():
                    answer = self.api.call("GET", f"{self.path}/control?{query}", wait_ms=NOTICE_MS)
                    if answer["stop"]:
                        self.due.set()
                        return
                    self.reported.wait(max(0, began + 1 - time.monotonic()))
                    began = time.monotonic()
            except Problem as problem:
                if not problem.passing:
                    self.due.set()  # the claim is lost, or the API lacks this route
                    return
            except Unreachable:
                pass
            if self.reported.wait(pause):
                return

    def beat(self):
        while True:
            self.due.wait(self.claim["heartbeat_ms"] / 1000)
            self.due.clear()
            if self.reported.is_set():
                return
            try:
                self.beat_once()
            except Problem as problem:
                if problem.kind in ("fenced", "not_found"):
                    self.lose_claim()
                    return
            except Unreachable:
                pass  # keep running until the API is available again

    def lose_claim(self):
        self.fenced.set()
        self.cancelled.set()

    def beat_once(self):
        """Renews the claim, and includes any new progress."""
        details, asked = self.details, time.monotonic()
        news = {} if details is self.told else {"details": details[0]}
        answer = self.api.call("POST", self.path + "/heartbeat", {**self.holder, **news})
        self.told, self.holds_until = details, asked + answer["expires_ms"] / 1000
        if answer["stop"]:
            self.cancelled.set()

    def heartbeat(self, details):
        """Records progress, which resets the heartbeat timeout and reaches the next attempt."""
        self.details = (str(details),)  # a new tuple marks even repeated text as progress
        self.heard = time.monotonic()

    def over(self):
        """Returns the reason if the attempt has timed out."""
        now = time.monotonic()
        total, silent = (
            self.claim.get(name, float("inf")) / 1000
            for name in ("attempt_deadline_ms", "heartbeat_timeout_ms")
        )
        if now - self.started >= total:
            return "the attempt timed out"
        if now - self.heard >= silent:
            return f"the handler reported no progress for {silent} s"
        return None

    def last_words(self):
        """Sends the latest progress, so that the next attempt can resume from it."""
        try:
            if self.details is not self.told:
                self.beat_once()
        except (Problem, Unreachable):
            pass

    def log(self, line):
        """Appends a line; a log that cannot be sent does not fail the attempt."""
        text = (line + "\n").encode()
        query = urllib.parse.urlencode({**self.holder, "offset": self.log_bytes})
        try:
            self.api.call("POST", f"{self.path}/log?{query}", text=text)
            self.log_bytes += len(text)
        except (Problem, Unreachable):
            pass

    def effect(self, name, kind, request, send, check=None):
        """Performs a side effect once and returns its receipt, possibly from an earlier attempt.

        `send(key)` sends exactly `request` and returns the response. `kind` is `idempotent`,
        `irreversible` or `checkable`. The last needs `check(key)`, which returns the receipt if
        the effect happened, and otherwise None.
        """
        for _ in range(4):
            self.hold_claim()
            asked = time.monotonic()  # the window starts before the request
            answer = self.intend(name, kind, request)
            if answer["do"] == "kept":
                return answer["receipt"]
            if answer["do"] == "check":
                found = check(answer["key"])
                if found is not None:
                    self.receipt(name, found)
                    return found
                self.not_landed(name, "checked")
                continue
            if time.monotonic() >= min(asked + WINDOW_SECONDS, self.holds_until):
                self.not_landed(name, "not_sent")  # too late to send: ask again
                continue
            self.under_way = True
            try:
                receipt = send(answer["key"])
                self.receipt(name, receipt)
                return receipt
            except NotLanded as error:
                self.not_landed(name, error.how)
                raise
            finally:
                self.under_way = False
        raise RuntimeError(f"effect {name} was not sent: the answers came too late")

    def hold_claim(self):
        """Waits for an expiring claim to be renewed, so that no other attempt can send."""
        while True:
            if self.cancelled.is_set():
                raise Cancelled("the attempt was cancelled")
            if time.monotonic() + self.claim["heartbeat_ms"] / 1000 < self.holds_until:
                return
            self.due.set()
            self.cancelled.wait(0.2)

    def intend(self, name, kind, request):
        """Records the intent and returns the API's instruction: send, kept or check."""
        more = {"class": kind, "request": request, "window_ms": WINDOW_SECONDS * 1000}
        more["request_timeout_ms"] = RESPONSE_SECONDS * 1000
        try:
            answer = self.tell(f"effects/{urllib.parse.quote(name, safe='')}", more)
        except Problem as problem:
            if problem.kind == "fenced":
                self.lose_claim()
                raise Cancelled("the claim was lost") from problem
            raise
        if answer["do"] == "ended":
            self.ended = True
            raise Over("the task is ending, or a person is needed")
        return answer

    def receipt(self, name, receipt):
        """Confirms an effect. The API accepts this even after the claim has expired."""
        self.tell(f"effects/{urllib.parse.quote(name, safe='')}/receipt", {"receipt": receipt})

    def not_landed(self, name, how):
        """Reports that an effect did not happen."""
        self.tell(f"effects/{urllib.parse.quote(name, safe='')}/not-landed", {"how": how})

    def tell(self, action, more):
        """Retries an idempotent request until the API responds."""
        end = time.monotonic() + REPORT_SECONDS
        for pause in pauses():
            try:
                return self.api.call("POST", f"{self.path}/{action}", {**self.holder, **more})
            except Problem as problem:
                if not problem.passing or time.monotonic() + pause > end:
                    raise
            except Unreachable:
                if time.monotonic() + pause > end:
                    raise
            time.sleep(pause)

    def report(self, action, more, deadline):
        """Reports the outcome, retrying until the API accepts or rejects it.

        `deadline()` returns when to give up, or None to keep trying.
        """
        try:
            for pause in pauses():
                try:
                    return self.api.call("POST", f"{self.path}/{action}", {**self.holder, **more})
                except Problem as problem:
                    if not problem.passing:
                        say(f"the result of {self.claim['step']} was refused: {problem}")
                        return None
                except Unreachable as error:
                    say(f"the result of {self.claim['step']} is kept: {error}")
                end = deadline()
                if end is not None and time.monotonic() + pause > end:
                    say(f"the result of {self.claim['step']} could not be reported")
                    return None
                time.sleep(pause)
        finally:
            self.reported.set()


class Worker:
    def __init__(self, args):
        self.api = Api(args.url, args.token)
        self.queue, self.max = args.queue, 1 if args.once else args.max
        self.id, self.claim_key = f"w-{uuid.uuid4().hex}", uuid.uuid4().hex
        self.ending = threading.Event()
        self.end_at = None
        self.running = False

    def on_signal(self, _number, _frame):
        """Starts a graceful shutdown. A second signal ends the grace period."""
        self.end_at = time.monotonic() + (0 if self.ending.is_set() else GRACE_SECONDS)
        self.ending.set()

    def announce(self, leaving=False):
        handlers = [{"name": name} for name in HANDLERS]
        body = {"worker": self.id, "queues": [self.queue], "handlers": handlers}
        body |= {"concurrency": 1, "running": int(self.running)}
        return self.api.call("POST", "/v1/workers", {**body, "leaving": leaving})["again_ms"]

    def keep_announcing(self, again_ms):
        while not self.ending.wait(max(again_ms, 1000) / 1000):
            try:
                again_ms = self.announce()
            except (Problem, Unreachable):
                again_ms = 1000
        try:
            self.announce(leaving=True)  # interrupts a pending claim request
        except (Problem, Unreachable):
            pass

    def patiently(self, call):
        """Retries a request while the API is unavailable. Returns None on shutdown."""
        for pause in pauses():
            try:
                return call()
            except Problem as problem:
                if not problem.passing:
                    raise
                say(f"API error: {problem}")
            except Unreachable as error:
                say(f"the API is unavailable: {error}")
            if self.ending.wait(pause):
                return None

    def claim(self):
        """Claims a step and returns its attempt. A retry with the same key gets the same claim."""
        body = {"worker": self.id, "queue": self.queue, "handlers": list(HANDLERS)}
        body, asked = {**body, "wait_ms": WAIT_MS}, time.monotonic()
        claim = self.api.call("POST", "/v1/claims", body, WAIT_MS, key=self.claim_key)
        self.claim_key = uuid.uuid4().hex
        return claim and Attempt(self.api, self.id, claim, asked)

    def serve(self):
        again_ms = self.patiently(self.announce)
        if again_ms is None:
            return
        announcer = threading.Thread(target=self.keep_announcing, args=(again_ms,), daemon=True)
        announcer.start()
        done = 0
        while not self.ending.is_set() and (self.max is None or done < self.max):
            attempt = self.patiently(self.claim)
            if attempt is None:
                self.ending.wait(0.1)
                continue
            self.running = True
            self.run(attempt)
            self.running = False
            done += 1
        self.ending.set()
        announcer.join(timeout=5)

    def run(self, attempt):
        """Runs the handler on a thread, and watches for signals, timeouts and a lost claim.

        Python cannot kill a thread, so a handler that ignores `cancelled` keeps running.
        """
        if self.ending.is_set():
            self.hand_back(attempt)
            return
        outcome = []
        thread = threading.Thread(target=lambda: outcome.append(outcome_of(attempt)), daemon=True)
        thread.start()
        # Let an in-flight effect finish: its receipt is accepted even without the claim.
        while thread.is_alive() and (attempt.under_way or not attempt.fenced.is_set()):
            thread.join(0.05)
            if self.end_at is not None and time.monotonic() >= self.end_at and thread.is_alive():
                attempt.cancelled.set()
                self.hand_back(attempt)
                return
            why = attempt.over()
            if why and thread.is_alive() and not attempt.under_way:
                attempt.cancelled.set()
                outcome.insert(0, failed("timeout", why))
                break
        if attempt.ended:
            attempt.reported.set()
            say(f"the api has ended the attempt of {attempt.claim['step']}")
            return
        if attempt.fenced.is_set():
            # The result is discarded, but its cost and arrival are recorded.
            say(f"the claim of {attempt.claim['step']} was lost; its result is reported once")
            outcome.append(failed("cancelled", "its claim was lost"))
        if outcome[0]["status"] == "failed":
            attempt.last_words()
        attempt.report("complete", {"outcome": outcome[0]}, lambda: self.end_at)

    def hand_back(self, attempt):
        attempt.last_words()
        more = {"reason": "the worker is shutting down"}
        end = time.monotonic() + 3
        attempt.report("hand-back", more, lambda: end)


def outcome_of(attempt):
    handler = HANDLERS.get(attempt.claim["handler"])
    try:
        if handler is None:
            raise Permanent(f"no handler {attempt.claim['handler']}")
        output = handler(attempt.claim["input"], attempt)
        json.dumps(output, allow_nan=False)
        return {"status": "succeeded", "output": output}
    except Permanent as error:
        return failed("permanent", error)
    except RateLimited as error:
        return failed("rate_limited", error, error.retry_after)
    except Cancelled as error:
        return failed("cancelled", error)
    except TimeoutError as error:
        return failed("timeout", error)
    except Problem as problem:
        return failed("retryable" if problem.passing else "permanent", problem)
    except Exception as error:  # unknown errors are retryable
        return failed("cancelled" if attempt.cancelled.is_set() else "retryable", error)


def failed(kind, error, retry_after=None):
    message = str(error) or type(error).__name__
    outcome = {"status": "failed", "class": kind, "message": message}
    if retry_after is not None:
        outcome["retry_after_ms"] = int(retry_after * 1000)
    return outcome


def say(sentence):
    print(sentence, file=sys.stderr, flush=True)


def main():
    parser = argparse.ArgumentParser(description=__doc__.split("\n")[0])
    default_url = os.environ.get("STANDFAST_URL", "http://127.0.0.1:8080")
    parser.add_argument("--url", default=default_url)
    parser.add_argument("--token", default=os.environ.get("STANDFAST_TOKEN", ""))
    parser.add_argument("--queue", default="default")
    parser.add_argument("--once", action="store_true", help="exit after one attempt")
    parser.add_argument("--max", type=int, metavar="N", help="exit after N attempts")
    worker = Worker(parser.parse_args())
    signal.signal(signal.SIGTERM, worker.on_signal)
    signal.signal(signal.SIGINT, worker.on_signal)
    try:
        worker.serve()
    except Problem as problem:
        say(f"failed to work: {problem}")
        return 1
    return 0


if __name__ == "__main__":
    sys.exit(main())
