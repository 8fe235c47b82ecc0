"""A TCP relay that delays each direction by half a round trip. Unlike netem, it needs no kernel module or privileges."""
import collections
import contextlib
import multiprocessing
import os
import select
import socket
import statistics
import threading
import time
from collections.abc import Iterator

import threads

READ_SIZE = 1 << 16
PROBE_INTERVAL = 0.05
PROBE_TIMEOUT = 60


class Forwarder:
    """The relay's event loop. It applies no backpressure, so it suits loads below saturation."""

    def __init__(self, routes: dict[socket.socket, int], delay: float) -> None:
        self.delay = delay
        self.epoll = select.epoll()
        self.listeners = {listener.fileno(): (listener, port) for listener, port in routes.items()}
        self.pairs: dict[int, tuple[socket.socket, socket.socket]] = {}
        # Due time, destination and bytes. Empty bytes close the destination.
        self.queue: collections.deque[tuple[float, socket.socket, bytes]] = collections.deque()
        # Due chunks that their destination has not accepted yet.
        self.unsent: dict[socket.socket, collections.deque[bytes]] = collections.defaultdict(collections.deque)
        for descriptor in self.listeners:
            self.epoll.register(descriptor, select.EPOLLIN)

    def turn(self) -> None:
        timeout = max(0.0, self.queue[0][0] - time.monotonic()) if self.queue else None
        # select has microsecond timeouts; epoll rounds up to a millisecond.
        if select.select([self.epoll], self.unsent, [], timeout)[0]:
            ready = self.epoll.poll(0)
            due = time.monotonic() + self.delay
            for descriptor, _ in ready:
                if descriptor in self.listeners:
                    self.accept(*self.listeners[descriptor])
                else:
                    self.read(*self.pairs[descriptor], due)
        now = time.monotonic()
        while self.queue and self.queue[0][0] <= now:
            _, destination, data = self.queue.popleft()
            self.unsent[destination].append(data)
        for destination in list(self.unsent):
            self.write(destination)

    def accept(self, listener: socket.socket, port: int) -> None:
        near, _ = listener.accept()
        try:
            far = socket.create_connection(("127.0.0.1", port))
        except OSError:
            near.close()
            return
        for source, destination in ((near, far), (far, near)):
            source.setblocking(False)
            source.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            self.pairs[source.fileno()] = (source, destination)
            self.epoll.register(source, select.EPOLLIN)

    def read(self, source: socket.socket, destination: socket.socket, due: float) -> None:
        try:
            data = source.recv(READ_SIZE)
        except OSError:
            data = b""
        self.queue.append((due, destination, data))
        if not data:
            # The socket closes with its last reference, once both directions have ended.
            self.epoll.unregister(source)
            del self.pairs[source.fileno()]

    def write(self, destination: socket.socket) -> None:
        chunks = self.unsent[destination]
        try:
            while chunks and chunks[0]:
                sent = destination.send(chunks[0])
                if rest := chunks.popleft()[sent:]:
                    chunks.appendleft(rest)
            if chunks:
                destination.shutdown(socket.SHUT_WR)
        except BlockingIOError:
            return
        except OSError:
            pass  # The next read reports it.
        del self.unsent[destination]


def raise_priority() -> None:
    """Lets the calling thread preempt the nodes, if permitted: a real network does not wait for a CPU."""
    with contextlib.suppress(PermissionError):
        os.sched_setscheduler(0, os.SCHED_FIFO, os.sched_param(1))


def forward(routes: dict[socket.socket, int], delay: float) -> None:
    raise_priority()
    forwarder = Forwarder(routes, delay)
    while True:
        forwarder.turn()


class Relay:
    """A running relay and both ends of a probe connection through it."""

    def __init__(self, pid: int, near: socket.socket, far: socket.socket) -> None:
        self.pid, self.near, self.far = pid, near, far

    def round_trip_ms(self) -> float:
        began = time.monotonic()
        for source, destination in ((self.near, self.far), (self.far, self.near)):
            source.sendall(b"x")
            destination.recv(1)
        return 1e3 * (time.monotonic() - began)

    @contextlib.contextmanager
    def measuring(self, results: dict[str, float]) -> Iterator[None]:
        """Adds the median round trip and the relay's CPU use during the block to `results`."""
        times, done = [self.round_trip_ms()], threading.Event()

        def probe() -> None:
            raise_priority()
            while not done.wait(PROBE_INTERVAL):
                times.append(self.round_trip_ms())

        began, cpu = time.monotonic(), threads.cpu_seconds(self.pid)
        prober = threading.Thread(target=probe)
        prober.start()
        try:
            yield
        finally:
            done.set()
            prober.join()
        results["round_trip_ms"] = round(statistics.median(times), 2)
        results["relay_cores"] = round((threads.cpu_seconds(self.pid) - cpu) / (time.monotonic() - began), 2)


@contextlib.contextmanager
def running(ports: dict[int, int], round_trip_ms: float) -> Iterator[Relay]:
    """Forwards each loopback port in `ports` to its value, in a child process."""
    with contextlib.ExitStack() as stack:

        def listen(port: int) -> socket.socket:
            return stack.enter_context(socket.create_server(("127.0.0.1", port)))

        entry, target = listen(0), listen(0)
        routes = {listen(port): to for port, to in ports.items()} | {entry: target.getsockname()[1]}
        child = multiprocessing.get_context("fork").Process(target=forward, args=(routes, round_trip_ms / 2e3))
        child.start()
        stack.callback(child.join)
        stack.callback(child.kill)
        near = stack.enter_context(socket.create_connection(entry.getsockname(), PROBE_TIMEOUT))
        target.settimeout(PROBE_TIMEOUT)
        far = stack.enter_context(target.accept()[0])
        far.settimeout(PROBE_TIMEOUT)
        assert child.pid is not None
        yield Relay(child.pid, near, far)
