"""pika and nats-py as another team uses them: `brokers.py URL create|write|read NAME`.

A message is one line, in the form of Kafka's console clients: `NAME:VALUE,...`, key and body,
separated by tabs. `read` prints until it is killed.
"""

import asyncio
import sys
from collections.abc import Iterator
from typing import Any

import nats
import pika


def messages() -> Iterator[tuple[str, str, dict[str, str], bytes]]:
    for line in sys.stdin:
        pairs, key, body = line.rstrip("\n").split("\t")
        headers = dict(pair.split(":") for pair in pairs.split(","))
        yield headers.pop("id"), key, headers, body.encode()


def show(identifier: str, headers: dict[str, Any], body: bytes) -> None:
    key = headers.pop("key")
    pairs = ",".join(f"{name}:{value}" for name, value in {"id": identifier, **headers}.items())
    print(pairs, key, body.decode(), sep="\t", flush=True)


def rabbitmq(url: str, action: str, name: str) -> None:
    channel = pika.BlockingConnection(pika.URLParameters(url)).channel()
    if action == "create":
        channel.exchange_declare("shop", "topic", durable=True)
        # The broker of the tests has a timeout of one second. This is the usual one.
        arguments = {"x-queue-type": "quorum", "x-consumer-timeout": 30 * 60 * 1000}
        channel.queue_declare(name, durable=True, arguments=arguments)
        channel.queue_bind(name, "shop", name)
    elif action == "write":
        channel.confirm_delivery()
        for identifier, key, headers, body in messages():
            headers["key"] = key
            properties = pika.BasicProperties(message_id=identifier, headers=headers)
            channel.basic_publish("shop", name, body, properties)
    else:
        for _, properties, body in channel.consume(name, auto_ack=True):
            show(properties.message_id, properties.headers, body)


async def jetstream(url: str, action: str, name: str) -> None:
    streams = (await nats.connect(url)).jetstream()
    if action == "create":
        await streams.add_stream(name=name, subjects=[name, f"{name}.>"])
    elif action == "write":
        for identifier, key, headers, body in messages():
            headers["Nats-Msg-Id"] = identifier
            await streams.publish(f"{name}.{key}", body, headers=headers)
    else:
        subscription = await streams.subscribe(">", stream=name, ordered_consumer=True)
        async for message in subscription.messages:
            headers = message.headers or {}
            identifier = headers.pop("Nats-Msg-Id", None) or headers.pop("althing-id")
            show(identifier, headers, message.data)


url, action, name = sys.argv[1:]
if url.startswith("amqp"):
    rabbitmq(url, action, name)
else:
    asyncio.run(jetstream(url.split("?")[0], action, name))
