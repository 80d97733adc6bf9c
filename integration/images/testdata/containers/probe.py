"""Runs as root in the container web, and prints which of these addresses, files and devices it can reach."""

import os
import socket
import stat
from collections.abc import Callable


def connect(host: str, port: int) -> None:
    socket.create_connection((host, port), timeout=10).close()


attempts: dict[str, Callable[[], object]] = {
    "own-loopback": lambda: connect("127.0.0.1", 8080),
    "own-published-port": lambda: connect("172.17.0.1", 8443),
    "db": lambda: connect("db", 5432),
    "cache": lambda: connect("cache", 6379),
    "dns": lambda: socket.gethostbyname("notes.example"),
    "outside": lambda: connect("10.128.0.1", 53),
    "db-loopback": lambda: connect("127.0.0.1", 5432),
    "cache-loopback": lambda: connect("127.0.0.1", 6379),
    "credentials": lambda: os.stat("/run/claviger/credentials"),
    "attestation-device": lambda: os.stat("/dev/tdx_guest"),
    "new-device": lambda: os.mknod("/dev/shm/device", stat.S_IFCHR, os.makedev(1, 3)),
    "configfs": lambda: os.stat("/sys/kernel/config/tsm"),
    "volumes": lambda: os.stat("/srv/volumes"),
}
for name, attempt in attempts.items():
    try:
        attempt()
    except OSError:
        continue
    print(name)
