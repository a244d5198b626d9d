"""Triggers read the messages of real producers, and their tasks publish events."""

import codecs
import gzip
import json
from typing import Any

import pytest
from celery import Celery
from cloudevents.core.bindings import rabbitmq
from cloudevents.core.v1.event import CloudEvent
from installation import Installation, Refused

from harness import until

#: A target that returns the whole event.
ECHO_EVENT = {"function": "echo", "input": {"value": "${{ event }}"}}
HEADERS = {
    "version": 2,
    "large": 2**40,
    "live": True,
    "zip": "01234",
    "text": "true",
    "tags": ["a", 1],
    "origin": {"shard": 3},
    "none": None,
}


def test_celery_feeds_an_existing_queue(site: Installation, name: str) -> None:
    queue = site.declare_queue(name)
    site.callback(lambda: site.bus.channel.exchange_delete(queue))
    with Celery(broker=site.amqp) as celery:
        celery.conf.task_default_queue = queue

        @celery.task(name="mail.welcome")
        def welcome(user: int) -> None: ...

        sent = [welcome.delay(user=1)]
        site.trigger(name, queue=queue, unwrap="celery", **ECHO_EVENT)
        sent += [welcome.apply_async(kwargs={"user": 2}, compression="gzip"), welcome.delay(3)]
        welcome.apply_async(kwargs={"user": 4}, countdown=60)
    assert name in site.rejection("has an `eta`")
    assert {
        it["id"]: (it["type"], it["envelope"][0], it["body"]) for it in site.results(name, 3)
    } == {
        sent[0].id: ("mail.welcome", [], {"user": 1}),
        sent[1].id: ("mail.welcome", [], {"user": 2}),
        sent[2].id: ("mail.welcome", [3], {}),
    }


def test_a_nestjs_event_is_unwrapped_and_its_queue_outlives_the_trigger(
    site: Installation, name: str
) -> None:
    queue, known = site.declare_queue(name), site.handled("known")
    site.trigger(
        name,
        queue=queue,
        unwrap="nestjs",
        function="echo",
        key="${{ event.body.value }}",
        **{"if": "event.type == 'created'"},
    )
    for pattern, value in [("deleted", 1), ("created", 2), ("created", 2)]:
        site.bus.publish("", queue, {"pattern": pattern, "data": {"value": value}}, message_id=None)
    until("the duplicate", lambda: site.handled("known") == known + 1)
    assert site.results(name) == [2]
    site.request("DELETE", f"/triggers/{name}")
    until("the consumer to leave", lambda: site.bus.consumers(queue) == 0)
    assert site.bus.ready(queue) == 0


def test_cloudevents_are_unwrapped_in_both_modes(site: Installation, name: str) -> None:
    site.trigger(name, unwrap="cloudevents", **ECHO_EVENT)
    for source, encode in [("/a", rabbitmq.to_binary_event), ("/b", rabbitmq.to_structured_event)]:
        attributes = {
            "id": "1",
            "source": source,
            "type": "paid",
            "datacontenttype": "application/json",
        }
        message = encode(CloudEvent(attributes, {"order": 17}))
        site.publish(
            name,
            message.body,
            headers=message.headers,
            content_type=message.content_type,
            message_id=None,
        )
    assert [(it["type"], it["body"]) for it in site.results(name, 2)] == [
        ("paid", {"order": 17})
    ] * 2


def test_properties_and_typed_headers_reach_the_input_labels_and_goal(
    site: Installation, name: str
) -> None:
    fields = {
        "if": "event.headers.version == 2 && event.headers.live",
        "labels": {"request": "${{ event.correlation_id }}", "order": "${{ event.body.order }}"},
        "goal": "Handle ${{ event.type }} of ${{ event.body.order }}",
    }
    site.trigger(name, **ECHO_EVENT, **fields)
    body = {"order": 17, "note": "${{ 1 + 1 }}"}
    for headers in (HEADERS | {"version": 1}, HEADERS):
        site.publish(name, body, type="refund", correlation_id="r-9", headers=headers)
    [event], [task] = site.results(name), site.started_by(name)
    assert (event["type"], event["correlation_id"], event["routing_key"]) == ("refund", "r-9", name)
    assert (event["body"], {it: event["headers"][it] for it in HEADERS}) == (body, HEADERS)
    assert task["labels"] == {"trigger": name, "request": "r-9", "order": "17"}
    assert task["goal"] == "Handle refund of 17"


def test_gzip_a_bom_and_added_fields_of_2_mb_are_accepted(site: Installation, name: str) -> None:
    site.trigger(name, function="echo")
    site.publish(name, gzip.compress(b'{"value": "gzip"}'), content_encoding="gzip")
    site.publish(name, codecs.BOM_UTF8 + b'{"value": "bom"}')
    site.publish(name, {"value": "added", "coupon": "SPRING"})
    site.publish(name, {"value": "large", "scan": "x" * 2**21})
    assert sorted(site.results(name, 4)) == ["added", "bom", "gzip", "large"]


def test_an_event_may_be_as_large_as_an_input(site: Installation, name: str) -> None:
    site.trigger(name, function="echo")
    site.publish(name, {"value": "x" * 2**21}, message_id="large-input")
    site.publish(
        name,
        gzip.compress(json.dumps({"value": 1, "scan": "x" * 2**24}).encode()),
        message_id="large-body",
    )
    assert str(2**24) in site.rejection("large-body")
    assert [len(it) for it in site.results(name)] == [2**21]


@pytest.mark.parametrize("fields", [{"if": "event.data.x"}, {"queue": "standfast-test-missing"}])
def test_a_trigger_that_cannot_work_is_refused(site: Installation, name: str, fields: Any) -> None:
    with pytest.raises(Refused, match=r"^4"):
        site.trigger(name, function="echo", **fields)


def test_a_rejected_event_is_requeued_with_its_properties(site: Installation, name: str) -> None:
    site.trigger(name, key="${{ event.body.missing }}", **ECHO_EVENT)
    site.publish(
        name,
        gzip.compress(b'{"order": 17}'),
        message_id="requeued",
        type="refund",
        correlation_id="r-9",
        headers=HEADERS,
    )
    assert name in site.rejection("requeued")
    site.trigger(name, key="${{ event.body.order }}", **ECHO_EVENT)
    site.cli("dead", "requeue", "requeued")
    [event] = site.results(name)
    assert (event["id"], event["body"]) == ("requeued", {"order": 17})
    assert (event["type"], event["correlation_id"], event["routing_key"]) == ("refund", "r-9", name)
    assert {it: event["headers"][it] for it in HEADERS} == HEADERS


def test_keys_stay_with_a_trigger_that_another_admin_applies(site: Installation, name: str) -> None:
    signal = {"key": name, "payload": "${{ event.body.value }}"}
    triggers = {
        f"{name}-start": {"function": "echo"},
        f"{name}-join": {"function": "collect", "signal": {"name": "item", **signal}},
        f"{name}-chat": {"function": "chat", "signal": signal},
    }
    known = site.handled("known")
    for token, values in [(site.token, ["a"]), (site.create_token("user:ben"), ["a", "end"])]:
        for trigger, fields in triggers.items():
            site.trigger(trigger, token, routing_key=name, **fields)
        for value in values:
            site.publish(name, {"value": value}, message_id=value)
        until("the tasks", lambda: all(map(site.started_by, triggers)))
    until("the duplicates", lambda: site.handled("known") == known + len(triggers))
    assert site.results(f"{name}-start", 2) == ["a", "end"]
    assert site.results(f"{name}-join") == [["a"]]
    assert site.history(name, 2) == ["a", "end"]


def test_a_revoked_token_shows_in_the_list_and_the_metric(site: Installation, name: str) -> None:
    def error() -> str | None:
        return next(it for it in site.get("/triggers")["triggers"] if it["name"] == name).get(
            "error"
        )

    def failing() -> list[float]:
        return [it.metric("triggers_failing") for it in site.schedulers]

    site.trigger(name, site.create_token("user:cleo"), function="echo")
    assert (error(), failing()) == (None, [0, 0])
    [row] = [it for it in site.cli("token", "list").splitlines() if "user:cleo" in it]
    site.cli("token", "revoke", row.split()[0])
    assert "no longer valid" in until("the trigger's error", error)
    until("the metric", lambda: failing() == [1, 1])
    assert "no longer valid" in site.cli("trigger", "list")
    site.publish(name, {"value": 1}, message_id="orphaned")
    assert "no longer valid" in site.rejection("orphaned")
    assert site.started_by(name) == []

    site.trigger(name, function="echo")
    until("the recovery", lambda: (error(), failing()) == (None, [0, 0]))
    site.cli("dead", "requeue", "orphaned")
    assert site.results(name) == [1]


@pytest.mark.parametrize(
    ("function", "size", "has_result"),
    [("announce", 10, True), ("announce", 70_000, False), ("echo", 10, False)],
)
def test_task_events_carry_the_key_labels_and_a_published_result(
    site: Installation, name: str, function: str, size: int, has_result: bool
) -> None:
    queue, value = site.declare_queue(name), {"text": "x" * size}
    site.bus.channel.queue_bind(queue, f"{site.prefix}.events", f"task.completed.{function}")
    site.trigger(name, function=function, key="${{ event.body.order }}", labels={"shop": "north"})
    site.publish(name, {"order": 4711, "value": value})
    [task] = until("the task", lambda: site.started_by(name))
    while (data := site.bus.receive(queue)["data"])["task"] != task["id"]:
        pass
    assert (data["key"], data["labels"]) == ("4711", {"trigger": name, "shop": "north"})
    assert data.get("result") == (value if has_result else None)
