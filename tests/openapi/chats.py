"""The fuzzer's channels, and the backend calls that fill them."""

import base64
import json
import urllib.request
from typing import Any

# The fuzzer's user, u1, is a member only of g1.
GROUPS = {"g1": ["u1", "u2"], "private": ["u2"]}
PAYLOAD = base64.b64encode(b'{"type":1,"content":"hello"}').decode()
RECEIPT_SETTING = 1 << 7


def request(url: str, body: object = None) -> Any:
    data = None if body is None else json.dumps(body).encode()
    with urllib.request.build_opener(urllib.request.ProxyHandler({})).open(url, data, timeout=10) as response:
        return json.load(response)


def send(api: str, channel: dict[str, object], uid: str) -> None:
    request(f"{api}/message/send", channel | {"from_uid": uid, "payload": PAYLOAD, "setting": RECEIPT_SETTING})
