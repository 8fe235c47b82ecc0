"""A closed-loop HTTP API client for loads that `jindou bench` does not generate."""
import base64
import contextlib
import json
import pathlib
import random
import re
import selectors
import socket
import sys
import time
from collections.abc import Iterable
from typing import Any, NamedTuple

import launch

WORDS = (pathlib.Path(__file__).parent / "src/content/words.txt").read_text().split()
ENVELOPE = '{"type":1,"content":"%s"}'
TIMEOUT = 60


class Response(NamedTuple):
    seconds: float
    body: bytes


def payload(size: int) -> str:
    """A text message like those of `jindou bench`, in base64."""
    text = " ".join(random.choices(WORDS, k=size // 2))[: max(1, size - len(ENVELOPE % ""))]
    return base64.b64encode((ENVELOPE % text).encode()).decode()


def request(path: str, **fields: object) -> bytes:
    body = json.dumps(fields)
    return f"POST {path} HTTP/1.1\r\nHost: localhost\r\nContent-Length: {len(body)}\r\n\r\n{body}".encode()


def complete_body(received: bytes) -> bytes | None:
    """A chunked body keeps its framing. Exits unless the status is 200."""
    head, separator, body = received.partition(b"\r\n\r\n")
    length = re.search(rb"(?i)content-length: (\d+)", head)
    if not separator or not (len(body) >= int(length[1]) if length else body.endswith(b"\r\n0\r\n\r\n")):
        return None
    if not head.startswith(b"HTTP/1.1 200"):
        sys.exit(f"request failed: {received[:1000].decode(errors='replace')}")
    return body


def run(running: launch.Running, requests: Iterable[bytes], connections: int) -> list[Response]:
    """Keeps one request in flight per connection, on all nodes. Responses are in request order."""
    waiting = enumerate(requests)
    responses: dict[int, Response] = {}
    # The request's index, its start time and the response so far, by descriptor.
    flights: dict[int, tuple[int, float, bytes]] = {}

    def send_next(connection: socket.socket) -> None:
        if item := next(waiting, None):
            flights[connection.fileno()] = (item[0], time.perf_counter(), b"")
            connection.sendall(item[1])
        else:
            selector.unregister(connection)

    with selectors.DefaultSelector() as selector, contextlib.ExitStack() as stack:
        for number in range(connections):
            host, port = running.start.nodes[number % len(running.pids)].settings["WK_HTTPADDR"].split(":")
            connection = stack.enter_context(socket.create_connection((host, int(port))))
            selector.register(connection, selectors.EVENT_READ, connection)
            send_next(connection)
        while flights:
            for key, _ in selector.select(TIMEOUT) or sys.exit("request timed out"):
                index, began, received = flights.pop(key.fd)
                received += key.data.recv(1 << 16) or sys.exit("the server closed a connection")
                if (body := complete_body(received)) is None:
                    flights[key.fd] = (index, began, received)
                else:
                    responses[index] = Response(time.perf_counter() - began, body)
                    send_next(key.data)
    return [responses[index] for index in range(len(responses))]


def post(running: launch.Running, path: str, **fields: object) -> Any:
    return json.loads(run(running, [request(path, **fields)], 1)[0].body)
