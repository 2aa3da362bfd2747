"""A name server at the lab's own address. It knows one name, that of the archive, and forwards nothing."""

from __future__ import annotations

import contextlib
import socket
import struct
import threading
from collections.abc import Iterator

from .net import HOST, Net

ARCHIVE = "archive.lab.test"
HEADER = struct.Struct("!2sHHHHH")
TYPE_A = b"\x00\x01"
NO_ERROR, NO_SUCH_NAME = 0x8580, 0x8583
# A pointer to the question's name, type A, class IN, no caching, and the address.
ANSWER = struct.pack("!HHHIH", 0xC00C, 1, 1, 0, 4) + socket.inet_aton(HOST)


@contextlib.contextmanager
def serving(network: Net) -> Iterator[None]:
    """The server answers over UDP while the block runs."""
    end = threading.Event()

    def serve() -> None:
        while not end.is_set():
            with contextlib.suppress(OSError, ValueError):
                query, client = sock.recvfrom(512)
                sock.sendto(response(query), client)

    with network.socket(socket.SOCK_DGRAM) as sock:
        sock.bind((HOST, 53))
        sock.settimeout(0.5)
        thread = threading.Thread(target=serve, name="name server", daemon=True)
        thread.start()
        try:
            yield
        finally:
            end.set()
            thread.join()


def response(query: bytes) -> bytes:
    """The response to a query with one question."""
    name_end = query.index(0, HEADER.size)
    name, question = query[HEADER.size : name_end], query[HEADER.size : name_end + 5]
    known = name.lower() == b"".join(bytes([len(label)]) + label for label in ARCHIVE.encode().split(b"."))
    answers = int(known and question[-4:-2] == TYPE_A)
    return HEADER.pack(query[:2], NO_ERROR if known else NO_SUCH_NAME, 1, answers, 0, 0) + question + ANSWER * answers
