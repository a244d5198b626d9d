"""Inbound webhooks, signed and encoded by each sender's own library."""

import base64
import json
import subprocess
import uuid
from datetime import UTC, datetime, timedelta
from typing import Any

import pytest
from cloudevents.core.bindings import http
from cloudevents.core.v1.event import CloudEvent
from installation import HERE, Installation, Refused
from standardwebhooks import Webhook
from stripe import WebhookSignature

OLD, NEW = (f"whsec_{base64.b64encode(it * 8).decode()}" for it in (b"old!", b"new!"))
BODY_BYTES_MAX = 2 * 1024 * 1024
SCHEMES = pytest.mark.parametrize("scheme", ["standard", "stripe", "github", "bearer"])
OCTOKIT = """
import { text } from "node:stream/consumers";
import { sign } from "@octokit/webhooks-methods";
process.stdout.write(await sign(process.argv[1], await text(process.stdin)));
"""


def event(id: str, **fields: Any) -> bytes:
    # A verifier that serialised the body again would lose this formatting.
    body = {"type": "paid", "id": id, "value": id, "name": "Zoë 🫖", **fields}
    return json.dumps(body, indent=3, ensure_ascii=False).encode()


def sign(scheme: str, body: bytes, secret: str = OLD, minutes_ago: int = 0) -> dict[str, str]:
    id, at = json.loads(body)["id"], datetime.now(UTC) - timedelta(minutes=minutes_ago)
    seconds = int(at.timestamp())
    if scheme == "standard":
        return {
            "webhook-id": id,
            "webhook-timestamp": str(seconds),
            "webhook-signature": Webhook(secret).sign(id, at, body),
        }
    if scheme == "stripe":
        return {
            "Stripe-Signature": WebhookSignature.generate_signature_header(
                body.decode(), secret, seconds
            )
        }
    if scheme == "github":
        command = ["node", "--input-type=module", "--eval", OCTOKIT, secret]
        return {
            "X-Hub-Signature-256": subprocess.check_output(command, input=body, cwd=HERE).decode(),
            "X-GitHub-Event": "paid",
            "X-GitHub-Delivery": str(uuid.uuid4()),
        }
    return {"Authorization": f"Bearer {secret}", "Idempotency-Key": id}


def post(site: Installation, name: str, body: Any, headers: dict[str, str]) -> int:
    try:
        site.apis[0].http(
            "POST", f"/v1/hooks/{name}", body, {"content-type": "application/json", **headers}
        )
    except Refused as refusal:
        return refusal.status
    return 200


def apply(site: Installation, name: str, scheme: str, secret: Any = OLD, **fields: Any) -> Any:
    webhook = {"verify": scheme} | ({"secret": secret} if secret else {})
    return site.trigger(name, webhook=webhook, **{"function": "echo", **fields})


@SCHEMES
def test_a_signed_event_is_accepted_once(site: Installation, name: str, scheme: str) -> None:
    view = apply(site, name, scheme, input={"value": ["${{ event.type }}", "${{ event.body }}"]})
    assert view["url"] == f"/v1/hooks/{name}"
    first, second = event("first"), event("second")
    for body, minutes_ago in [(first, 3), (first, 0), (second, 0)]:
        assert post(site, name, body, sign(scheme, body, minutes_ago=minutes_ago)) == 200
    assert site.results(name) == [["paid", json.loads(it)] for it in (first, second)]


@SCHEMES
def test_a_bad_signature_starts_nothing(site: Installation, name: str, scheme: str) -> None:
    apply(site, name, scheme)
    body = event("a")
    headers = sign(scheme, body)
    for wrong in (
        {},
        dict.fromkeys(headers, ""),
        sign(scheme, body, NEW),
        {"Authorization": f"Bearer {site.token}"},
    ):
        assert post(site, name, body, wrong) == 401, wrong
    if scheme != "bearer":
        assert post(site, name, event("a", value="changed"), headers) == 401
    assert site.started_by(name) == []
    assert post(site, name, body, headers) == 200
    assert site.results(name) == ["a"]


@pytest.mark.parametrize("scheme", ["standard", "stripe"])
def test_a_stale_or_future_timestamp_starts_nothing(
    site: Installation, name: str, scheme: str
) -> None:
    apply(site, name, scheme)
    for minutes in (6, -6):
        assert post(site, name, event("a"), sign(scheme, event("a"), minutes_ago=minutes)) == 401
    assert site.started_by(name) == []


@SCHEMES
def test_an_oversized_body_starts_nothing(site: Installation, name: str, scheme: str) -> None:
    apply(site, name, scheme)
    largest = event("a").ljust(BODY_BYTES_MAX)
    headers = sign(scheme, largest + b" ")
    assert post(site, name, largest + b" ", headers) == 413
    assert post(site, name, iter([largest, b" "]), headers) == 413  # Chunked, without a length.
    assert site.started_by(name) == []
    assert post(site, name, largest, sign(scheme, largest)) == 200
    assert site.results(name) == ["a"]


def test_a_failing_expression_starts_nothing(site: Installation, name: str) -> None:
    apply(site, name, "stripe", key="${{ event.body.missing }}")
    assert post(site, name, event("a"), sign("stripe", event("a"))) == 422
    assert site.started_by(name) == []


@SCHEMES
def test_a_secret_is_rotated(site: Installation, name: str, scheme: str) -> None:
    body = event("a")
    requests = [sign(scheme, body, it) for it in (OLD, NEW)]
    for secret, statuses in [
        (OLD, [200, 401]),
        ([OLD, NEW], [200, 200]),
        (NEW, [401, 200]),
        (None, [401, 200]),
    ]:
        apply(site, name, scheme, secret)
        assert [post(site, name, body, it) for it in requests] == statuses, secret
    assert site.results(name) == ["a"]


@SCHEMES
def test_a_secret_is_never_returned_or_logged(site: Installation, name: str, scheme: str) -> None:
    shown = [apply(site, name, scheme, [OLD, NEW], input={"value": "${{ event }}"})]
    assert post(site, name, event("a"), sign(scheme, event("a"))) == 200
    with pytest.raises(Refused) as refusal:
        apply(site, name, scheme, [OLD, NEW, OLD])
    [task] = site.started_by(name)
    shown += [refusal.value, site.results(name), site.get(f"/tasks/{task['id']}/events")]
    shown += [
        site.get("/triggers"),
        site.cli("trigger", "list"),
        site.cli("trigger", "list", "--json"),
    ]
    shown += [site.request("DELETE", f"/triggers/{name}")]
    shown += [it.read_text() for it in site.folder.glob("*.log")]
    for secret in (OLD, NEW):
        assert secret.removeprefix("whsec_")[:12] not in str(shown)


def test_a_cloudevent_is_accepted_once_in_either_mode(site: Installation, name: str) -> None:
    apply(site, name, "bearer", input={"value": ["${{ event.type }}", "${{ event.body }}"]})
    modes = [http.to_binary_event, http.to_structured_event]
    # Binary mode percent-encodes the last ID in its header.
    identities = [("/north", "1"), ("/south", "1"), ("https://shop.example/eu", "Zoë 1")]
    for source, id in identities:
        attributes = {
            "id": id,
            "source": source,
            "type": "paid",
            "datacontenttype": "application/json",
        }
        modes.reverse()
        for encode in modes:
            message = encode(CloudEvent(attributes, {"shop": source}))
            assert (
                post(
                    site, name, message.body, {**message.headers, "Authorization": f"Bearer {OLD}"}
                )
                == 200
            )
    assert site.results(name) == [["paid", {"shop": source}] for source, _ in identities]


def test_a_webhook_signals_a_task_once(site: Installation, name: str) -> None:
    apply(
        site,
        name,
        "stripe",
        function="collect",
        signal={"name": "item", "key": name, "payload": "${{ event.id }}"},
    )
    for body in map(event, ["a", "a", "b", "end"]):
        assert post(site, name, body, sign("stripe", body)) == 200
    assert site.results(name) == [["a", "b"]]
