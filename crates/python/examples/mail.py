"""Sends three messages and handles each under its recipient's lock.

python crates/python/examples/mail.py sqlite:shop.db
"""

import sys
from contextlib import suppress
from queue import Empty

import althing

with althing.connect(sys.argv[1] if len(sys.argv) > 1 else "mem:") as client:
    mail = client.queue("mail")
    for order in range(3):
        # A second run sends nothing, because the queue knows these IDs.
        mail.put({"to": "a@example.com", "order": order}, id=f"order-{order}")

    with suppress(Empty):
        while True:
            # The end of the block completes the message, and an exception retries it.
            with mail.get(1) as delivery, client.lock(delivery.json()["to"], wait=30) as held:
                print("order", delivery.json()["order"], "with fencing token", held.token)
