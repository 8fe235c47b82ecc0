"""Records real responses and webhook bodies, each with the name of its schema, for generated clients to decode."""

import contextlib
import json
import queue
import secrets
import threading
import time
import urllib.error
import urllib.request
from collections.abc import Iterator
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import Any
from urllib.parse import urlencode

from chats import PAYLOAD, RECEIPT_SETTING

TOKEN = secrets.token_hex(16)
# The events whose bodies have objects.
EVENTS = ("msg.notify", "msg.changed", "msg.offline")
# Their examples run first, so that the reads have something to return.
WRITES = ("/user/token", "/message/event", "/message/pinned", "/message/update", "/reactions", "/plugin/bind", "/room")
# They need a plugin, a load tester, other nodes or a login, or they destroy what the others read.
SKIPPED = ("/plugin/install", "/pluginlogs/", "/stress/", "/cluster/recover", "/manager/login", "/migrate/messages", "/channel/delete")
TIMEOUT = 60

Events = queue.Queue[tuple[str, Any]]


def call(url: str, body: object = None) -> Any:
    request = urllib.request.Request(url, None if body is None else json.dumps(body).encode(), {"token": TOKEN})
    try:
        with urllib.request.build_opener(urllib.request.ProxyHandler({})).open(request, timeout=TIMEOUT) as response:
            return json.load(response)
    except urllib.error.HTTPError as error:
        raise RuntimeError(f"{url}: {error.read().decode()}") from error


def wait_for_cluster_id(api: str) -> None:
    """A new cluster is ready before it has its ID, and refuses to export its keys until then."""
    deadline = time.monotonic() + TIMEOUT
    while True:
        try:
            call(f"{api}/migrate/keys/read", {"part": 0})
            return
        except RuntimeError:
            if time.monotonic() > deadline:
                raise
            time.sleep(0.1)


@contextlib.contextmanager
def receiver() -> Iterator[tuple[str, Events]]:
    """A webhook receiver's URL, and the events that it gets."""
    events = Events()

    class Handler(BaseHTTPRequestHandler):
        def do_POST(self) -> None:
            events.put((self.path.split("event=")[1], json.loads(self.rfile.read(int(self.headers["Content-Length"])))))
            self.send_response_only(204)
            self.end_headers()

    with ThreadingHTTPServer(("127.0.0.1", 0), Handler) as server:
        threading.Thread(target=server.serve_forever, daemon=True).start()
        try:
            yield f"http://127.0.0.1:{server.server_port}/", events
        finally:
            server.shutdown()


def content(body: Any) -> Any:
    return body.get("content", {}).get("application/json", {})


def model_of(body: Any) -> str:
    """The name of a body's schema, or of that of its items. Empty if it has none."""
    schema = content(body).get("schema", {})
    return str(schema.get("items", schema).get("$ref", "")).split("/")[-1]


def call_example(server: str, method: str, path: str, operation: Any, message_id: int) -> Any:
    examples = {parameter["name"]: parameter["example"] for parameter in operation["parameters"]}
    query = urlencode({name: value for name, value in examples.items() if f"{{{name}}}" not in path})
    body = json.dumps(content(operation.get("requestBody", {})).get("example", {})).replace('"77"', f'"{message_id}"')
    return call(f"{server}{path.format(**examples)}?{query}", json.loads(body) if method == "post" else None)


def record(document: Any, api: str, manager: str, events: Events) -> list[tuple[str, Any]]:
    wait_for_cluster_id(api)
    group = {"channel_id": "g1", "channel_type": 2}
    call(f"{api}/channel", group | {"subscribers": ["u1", "u2"]})
    call(f"{api}/channel/whitelist_add", group | {"uids": ["u1", "u2"]})
    message = group | {"from_uid": "u1", "payload": PAYLOAD, "setting": RECEIPT_SETTING}
    message_id = call(f"{api}/message/send", message | {"client_msg_no": "n1"})["data"]["message_id"]
    call(f"{api}/message/send", message | {"client_msg_no": "c1", "is_stream": 1})
    for path in WRITES:
        call_example(api, "post", path, document["paths"][path]["post"], message_id)
    bodies, missing = [], set(EVENTS)
    while missing:
        event, body = events.get(timeout=TIMEOUT)
        missing.discard(event)
        bodies.append((model_of(document["x-webhooks"][event]["post"]["requestBody"]), body))
    # Trimming goes last.
    for path, item in sorted(document["paths"].items(), key=lambda pair: pair[0].endswith("/messages/retention")):
        for method, operation in item.items():
            model = model_of(operation["responses"].get("200", {}))
            if model not in ("", "Status") and not path.startswith(SKIPPED):
                bodies.append((model, call_example(manager if "servers" in operation else api, method, path, operation, message_id)))
    return [(model, value) for model, body in bodies for value in (body if isinstance(body, list) else [body])]
