"""Makes each way to a socket end in an error that names fetch. Each function adapts a module after its import."""

import errno

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any, NoReturn

ADVICE = "functions have no sockets: send HTTP requests with claviger.fetch"


def refuse(*args: object, **options: object) -> "NoReturn":
    raise OSError(errno.ENOTSUP, ADVICE)


def adapt_socket(socket: "Any") -> None:
    socket.socket.__init__ = refuse
    for name in "getaddrinfo", "gethostbyaddr", "gethostbyname", "gethostbyname_ex", "getnameinfo":
        setattr(socket, name, refuse)
    socket.gethostname = lambda: "localhost"  # for email and logging


def adapt_http_client(client: "Any") -> None:
    """Without this class, urllib calls https an unknown type of URL."""

    def connection(self: object, host: str, port: int | None = None, **options: object) -> None:
        client.HTTPConnection.__init__(self, host, port)

    client.HTTPSConnection = type("HTTPSConnection", (client.HTTPConnection,), {"__init__": connection, "default_port": 443})
    client._create_https_context = lambda version: None


def adapt_urllib3(pools: "Any") -> None:
    """Without this, package requests blames the missing module ssl."""
    pools.HTTPSConnectionPool._new_conn = refuse
