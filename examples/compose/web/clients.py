"""Minimal clients for PostgreSQL and Redis, so that the example runs on the stock Python image.

A real application has an image of its own, with drivers such as psycopg and redis-py.
"""

import os
import socket
import struct
from collections.abc import Iterator
from typing import BinaryIO


def message(kind: bytes, body: bytes) -> bytes:
    return kind + struct.pack("!I", len(body) + 4) + body


def read_rows(replies: BinaryIO) -> Iterator[bytes]:
    """Yields the value of each one-column row, until the server is ready for the next query."""
    while True:
        kind, length = struct.unpack("!cI", replies.read(5))
        body = replies.read(length - 4)
        if kind == b"E":
            raise OSError(f"PostgreSQL has refused the request: {body!r}")
        if kind == b"D":
            yield body[6:]
        if kind == b"Z":
            return


def query(sql: str, *parameters: bytes) -> list[bytes]:
    """Runs one statement in the service db."""
    values = b"".join(struct.pack("!I", len(value)) + value for value in parameters)
    with socket.create_connection(("db", 5432)) as server, server.makefile("rb") as replies:
        server.sendall(message(b"", b"\0\3\0\0user\0postgres\0\0"))
        server.sendall(message(b"p", os.environb[b"DB_PASSWORD"] + b"\0"))
        list(read_rows(replies))
        parse = message(b"P", b"\0" + sql.encode() + bytes(3))
        bind = message(b"B", bytes(4) + struct.pack("!H", len(parameters)) + values + bytes(2))
        execute = message(b"E", bytes(5))
        server.sendall(parse + bind + execute + message(b"S", b"") + message(b"X", b""))
        return list(read_rows(replies))


def count_visit() -> int:
    """Increments a counter in the service cache, and returns it."""
    with socket.create_connection(("cache", 6379)) as server, server.makefile("rb") as replies:
        server.sendall(b"INCR visits\r\n")
        return int(replies.readline()[1:])
