"""An application that uses two clients at import, as many do, and in each request. Servers load this file.

``KVGOSSIP_URLS`` names one node by http and one by https. Each worker writes the changes that ``follow``
reports into a file of its own, and ``/KEY`` returns the worker's process id with what it reads.
"""

import json
import os

from kvgossip import AsyncClient, Client

URLS = os.environ["KVGOSSIP_URLS"].split()
clients = [Client(url) for url in URLS]
async_clients = [AsyncClient(url) for url in URLS]
for client in clients:
    client.get("0")


def record_change(name, value):
    with open(f"changes-{os.getpid()}", "a") as file:
        file.write(f"{value}\n")


followers = [client.follow("flags/", on_change=record_change) for client in clients]


def read(key, values=None):
    if values is None:
        values = [client.get(key) for client in clients]
    if key == "0":  # a large batch is sent by one thread while another one reads its results
        for client in clients:
            batch = client.batch()
            for _ in range(40):
                batch.set("large", "x" * 2_000).get(key)
            assert batch.run()[-1] == values[0]
    return {"pid": os.getpid(), "values": values, "flags": [flags["version"] for flags in followers]}


def wsgi(environ, start_response):
    body = json.dumps(read(environ["PATH_INFO"][1:])).encode()
    start_response("200 OK", [("Content-Length", str(len(body)))])
    return [body]


async def asgi(scope, receive, send):
    key = scope["path"][1:]
    body = json.dumps(read(key, [await client.get(key) for client in async_clients])).encode()
    await send({"type": "http.response.start", "status": 200, "headers": []})
    await send({"type": "http.response.body", "body": body})
