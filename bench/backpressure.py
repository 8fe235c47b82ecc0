"""A proxy that lets `jindou bench populate` fill WuKongIM v2.2.5.

v2.2.5 responds to a send before storing it, and drops messages when its backlog times out. The proxy delays each response until
the message can be read.
"""
import collections
import contextlib
import http.client
import http.server
import json
import threading
import time
from collections.abc import Iterator

import launch

POLL_INTERVAL = 0.1
TIMEOUT = 30
# A reader's uid, the channel ID and the channel type.
Channel = tuple[str, str, int]


def post(server: http.client.HTTPConnection, path: str, body: object) -> tuple[int, bytes]:
    server.request("POST", path, json.dumps(body))
    response = server.getresponse()
    return response.status, response.read()


def last_seq(server: http.client.HTTPConnection, channel: Channel) -> int:
    query = dict(zip(("login_uid", "channel_id", "channel_type"), channel, strict=True)) | {"limit": 1, "pull_mode": 1}
    messages = json.loads(post(server, "/channel/messagesync", query)[1]).get("messages")
    return int(messages[0]["message_seq"]) if messages else 0


@contextlib.contextmanager
def proxy(address: str) -> Iterator[str]:
    """Yields its HOST:PORT. Afterwards, checks that every channel has as many messages as were sent to it."""
    sent: collections.Counter[Channel] = collections.Counter()
    lock = threading.Lock()

    class Handler(http.server.BaseHTTPRequestHandler):
        protocol_version = "HTTP/1.1"
        wbufsize = -1

        def handle(self) -> None:
            with contextlib.closing(http.client.HTTPConnection(address, timeout=TIMEOUT)) as self.upstream:
                super().handle()

        def log_message(self, *_: object, **__: object) -> None:
            """Hides the error for GET /varz, which the generator does not need."""

        def do_POST(self) -> None:
            body = json.loads(self.rfile.read(int(self.headers["Content-Length"])))
            status, response = post(self.upstream, self.path, body)
            sender, group = body.get("from_uid"), body.get("channel_id")
            if self.path == "/message/sendbatch":
                self.wait_stored([(min(sender, uid), max(sender, uid), 1) for uid in body["subscribers"]])
            elif self.path == "/message/send":
                self.wait_stored([("____system", group, 2)])
            self.send_response_only(status)
            self.send_header("Content-Length", str(len(response)))
            self.end_headers()
            self.wfile.write(response)

        def wait_stored(self, channels: list[Channel]) -> None:
            with lock:
                sent.update(channels)
                seq = sent[channels[-1]]
            for _ in range(int(TIMEOUT / POLL_INTERVAL)):
                time.sleep(POLL_INTERVAL)
                if last_seq(self.upstream, channels[-1]) >= seq:
                    return

    with http.server.ThreadingHTTPServer(("127.0.0.1", 0), Handler) as listener:
        listener.socket.listen()
        threading.Thread(target=listener.serve_forever).start()
        try:
            yield f"127.0.0.1:{listener.server_port}"
        finally:
            listener.shutdown()
    with contextlib.closing(http.client.HTTPConnection(address, timeout=TIMEOUT)) as server:
        if wrong := sum(last_seq(server, channel) != count for channel, count in sent.items()):
            raise launch.NotServing(f"{wrong} of {len(sent)} channels have missing or duplicate messages")
