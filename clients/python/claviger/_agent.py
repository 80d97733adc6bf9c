"""Sends requests to the agent. Unlike urllib, http.client uses no proxy and follows no redirect."""

import atexit
import http.client
import json
import os
import re
import socket


class Error(Exception):
    """A call has failed. code is stable, such as "damaged" or "unavailable", and detail has the cause."""

    def __init__(self, code: str, detail: str) -> None:
        super().__init__(code, detail)
        self.code = code
        self.detail = detail

    def __str__(self) -> str:
        return f"{self.code}: {self.detail}"


class Connection(http.client.HTTPConnection):
    def __init__(self, address: str, timeout: float) -> None:
        match = re.fullmatch(r"http://([^/]+)/?|unix://(/.+)", address)
        if not match:
            raise http.client.InvalidURL("write http://HOST:PORT or unix:///PATH")
        super().__init__(match[1] or "localhost", timeout=timeout)
        self.socket_path = match[2]

    def connect(self) -> None:
        if not self.socket_path:
            return super().connect()
        self.sock = socket.socket(socket.AF_UNIX)
        self.sock.settimeout(self.timeout)
        self.sock.connect(self.socket_path)


# The key has the process id, because a forked worker that used its parent's connection could read another process's response.
idle_connections: dict[tuple[int, str, float], list[Connection]] = {}


@atexit.register
def close_idle_connections() -> None:
    """Avoids a ResourceWarning."""
    for idle in list(idle_connections.values()):
        while idle:
            idle.pop().close()


def post(address: str, timeout: float, path: str, body: bytes, headers: dict[str, str]) -> bytes:
    idle = idle_connections.setdefault((os.getpid(), address, timeout), [])
    try:
        try:
            connection = idle.pop()
            status, result = exchange(connection, path, body, headers)
        except (IndexError, ConnectionError):
            # The agent may have closed that connection, or restarted. No route has a second effect if its request arrives twice.
            connection = Connection(address, timeout)
            status, result = exchange(connection, path, body, headers)
    except (OSError, http.client.HTTPException) as cause:
        raise Error("unavailable", f"no answer from the agent at {address}: {cause}") from cause
    idle.append(connection)
    if status != 200:
        raise parse_refusal(status, result)
    return result


def exchange(connection: Connection, path: str, body: bytes, headers: dict[str, str]) -> tuple[int, bytes]:
    try:
        connection.request("POST", "/v1/claviger/" + path, body, headers)
        response = connection.getresponse()
        return response.status, response.read()
    except BaseException:
        connection.close()  # a late response must not answer the next request
        raise


def parse_refusal(status: int, body: bytes) -> Error:
    if status == 431:
        return Error("too_large", "the additional data is too long")
    try:
        problem = json.loads(body)
        return Error(problem["code"], problem["detail"])
    except (ValueError, KeyError, TypeError):
        return Error("unavailable", f"the server has answered with status {status}, and not as an agent does")
