"""A strict WebSocket client (RFC 6455) without extensions, so that `./test.sh` needs no Python package."""
import asyncio
import base64
import hashlib
import http.client
import io
import os
import struct

CONTINUATION, TEXT, BINARY, CLOSE, PING, PONG = 0, 1, 2, 8, 9, 10
ACCEPT_SUFFIX = "258EAFA5-E914-47DA-95CA-C5AB0DC85B11"
HANDSHAKE_TIMEOUT = 30


class WebSocket:
    """Raises ValueError if the server violates the protocol, and OSError or IncompleteReadError once it has closed."""

    def __init__(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self.reader, self.writer = reader, writer

    async def handshake(self, host: str, path: str, headers: dict[str, str]) -> None:
        key = base64.b64encode(os.urandom(16)).decode()
        fields = {"Host": host, "Upgrade": "websocket", "Connection": "Upgrade", "Sec-WebSocket-Key": key, "Sec-WebSocket-Version": "13"}
        lines = "".join(f"{name}: {value}\r\n" for name, value in (fields | headers).items())
        self.writer.write(f"GET {path} HTTP/1.1\r\n{lines}\r\n".encode())
        head = await asyncio.wait_for(self.reader.readuntil(b"\r\n\r\n"), HANDSHAKE_TIMEOUT)
        response = http.client.parse_headers(io.BytesIO(head.partition(b"\r\n")[2]))
        if not (
            head.startswith(b"HTTP/1.1 101 ")
            and [response.get(name, "").lower() for name in ("Upgrade", "Connection")] == ["websocket", "upgrade"]
            and response["Sec-WebSocket-Accept"] == base64.b64encode(hashlib.sha1((key + ACCEPT_SUFFIX).encode()).digest()).decode()
            and "Sec-WebSocket-Extensions" not in response
            and "Sec-WebSocket-Protocol" not in response
        ):
            raise ValueError(f"invalid WebSocket handshake: {head!r}")

    def write_frame(self, opcode: int, payload: bytes) -> None:
        size, mask = len(payload), os.urandom(4)
        length = bytes([128 | size]) if size < 126 else struct.pack(">BH", 254, size) if size < 65536 else struct.pack(">BQ", 255, size)
        self.writer.write(bytes([128 | opcode]) + length + mask + bytes(value ^ mask[index % 4] for index, value in enumerate(payload)))

    async def send(self, message: str | bytes) -> None:
        if isinstance(message, str):
            self.write_frame(TEXT, message.encode())
        else:
            self.write_frame(BINARY, message)
        await self.writer.drain()

    async def recv(self) -> str | bytes:
        kind, message = 0, b""
        while True:
            first, size = await self.reader.readexactly(2)
            is_final, opcode = first >= 128, first & 127
            is_data = opcode in ((CONTINUATION,) if kind else (TEXT, BINARY)) and size < 128
            if not is_data and not (opcode in (CLOSE, PING, PONG) and is_final and size < 126):
                raise ValueError(f"invalid WebSocket frame header: {first:02x} {size:02x}")
            if size >= 126:
                size = int.from_bytes(await self.reader.readexactly(2 if size == 126 else 8), "big")
            payload = await self.reader.readexactly(size)
            if opcode == CLOSE:
                self.close()
                raise ConnectionError("the server closed the WebSocket")
            if opcode == PING:
                self.write_frame(PONG, payload)
            if is_data:
                kind, message = kind or opcode, message + payload
                if is_final:
                    return message.decode() if kind == TEXT else message

    def close(self) -> None:
        if not self.writer.is_closing():
            self.write_frame(CLOSE, struct.pack(">H", 1000))
            self.writer.close()
