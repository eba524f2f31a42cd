import re
import socket
import socketserver
import threading
import time
from contextlib import suppress
from urllib.parse import urlsplit

UNAVAILABLE = b"HTTP/1.1 503 Service Unavailable\r\ncontent-length: 2\r\nconnection: close\r\n\r\n{}"


def user(text):
    return {"role": "user", "content": text}


def user_input(text):
    return {"type": "user_input", "content": [{"type": "text", "text": text}]}


def model_output(text):
    return {"type": "model_output", "content": [{"type": "text", "text": text}]}


def assistant(text):
    return {"role": "assistant", "content": text}


GIF = "R0lGODlhAQABAAAAACw="
PHOTO = user([{"type": "image_url", "image_url": {"url": f"data:image/gif;base64,{GIF}"}}])


def until(condition, pause=0.01):
    deadline = time.monotonic() + 30
    while not (result := condition()):
        assert time.monotonic() < deadline, "the condition never held"
        time.sleep(pause)
    return result


class Proxy(socketserver.ThreadingTCPServer):
    """A bad network before the test's server. `fault` gets the start of each request, and decides on its response:

    `None` passes it on, a number cuts it off after that many bytes, and bytes replace it.
    """

    daemon_threads = True
    block_on_close = False

    def __init__(self, url):
        super().__init__(("127.0.0.1", 0), None)
        self.upstream = (urlsplit(url).hostname, urlsplit(url).port)
        self.url = f"http://127.0.0.1:{self.server_address[1]}"
        self.fault = lambda request: None
        self.links = []
        self.received = b""
        threading.Thread(target=self.serve_forever, args=[0.01], daemon=True).start()

    def __exit__(self, *exception):
        self.shutdown()
        self.cut()
        self.server_close()

    def cut(self):
        while self.links:
            with suppress(OSError):
                self.links.pop().shutdown(socket.SHUT_RDWR)

    def finish_request(self, near, address):
        left = None

        def respond():
            nonlocal left
            with suppress(OSError):
                while left != 0 and (data := far.recv(65536)):
                    data = data[:left]
                    left = left and left - len(data)
                    # Recorded first: a test may read `received` as soon as its client has the response.
                    self.received += data
                    near.sendall(data)
                near.shutdown(socket.SHUT_RDWR)

        self.links.append(near)
        with socket.create_connection(self.upstream) as far, suppress(OSError):
            # Otherwise a body waits 40 ms for the acknowledgement of its headers.
            for side in (near, far):
                side.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            threading.Thread(target=respond, daemon=True).start()
            while data := near.recv(65536):
                if data.startswith((b"GET /", b"POST /", b"PUT /", b"PATCH /", b"DELETE /")):
                    fault = self.fault(data.split(b" HTTP/")[0].decode())
                    if isinstance(fault, bytes):
                        near.sendall(fault)
                        near.shutdown(socket.SHUT_WR)
                        while near.recv(65536):
                            pass
                        break
                    left = fault
                far.sendall(data)
            far.shutdown(socket.SHUT_RDWR)


def once(pattern, fault):
    """A fault for the first request that contains `pattern`."""
    faults = [fault]
    return lambda request: faults.pop() if faults and pattern in request else None


def at_request(pattern, action):
    """A proxy's fault that only runs `action`, before the first request that contains `pattern`."""
    is_due = once(pattern, True)

    def fault(request):
        if is_due(request):
            action()

    return fault


# The server's default policy, which cuts without a marker, and adds no cache breakpoints.
LAST_N = {"strategy": "last_n"}
MARKER = "[Earlier messages are omitted here"
# Makes a tool result large enough for the policy `auto` to shorten it.
PADDING = " stock" * 200


def unpadded(value):
    """A value as text, which is the same whether or not its padding was shortened."""
    return re.sub(r" stock[^'\"]*", "", str(value))


def without_markers(seen):
    """For a model that it does not know, an adapter joins a marker with the user messages next to it."""
    kept = []
    for entry in seen:
        if MARKER not in str(entry):
            kept.append(entry)
        elif isinstance(entry, tuple):
            kept += [(*entry[:-1], text) for text in entry[-1].split("\n\n") if MARKER not in text]
    return kept


def assert_window_of(whole, seen, required):
    """`seen` has the `required` entries of `whole`, and others at most once and in their order."""
    whole = list(map(unpadded, whole))
    seen = list(map(unpadded, without_markers(seen)))
    rest = iter(whole)
    assert all(entry in rest for entry in seen), f"{seen}\nis not part of\n{whole}"
    assert seen[-1:] == whole[-1:] and all(unpadded(entry) in seen for entry in required), f"{seen}\nof\n{whole}"
