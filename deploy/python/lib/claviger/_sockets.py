"""Makes every attempt to use a socket fail with an error that recommends fetch. Each adapt function patches a module after its import."""

import errno

TYPE_CHECKING = False  # importing the module typing would make every snapshot larger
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
    """Adds the class HTTPSConnection. Without it, urllib would report https as an unknown type of URL instead of recommending fetch."""

    def init_connection(self: object, host: str, port: int | None = None, **options: object) -> None:
        client.HTTPConnection.__init__(self, host, port)

    client.HTTPSConnection = type("HTTPSConnection", (client.HTTPConnection,), {"__init__": init_connection, "default_port": 443})
    client._create_https_context = lambda version: None


def adapt_urllib3(pools: "Any") -> None:
    """Refuses HTTPS connections. Otherwise the package requests would blame the missing module ssl instead of recommending fetch."""
    pools.HTTPSConnectionPool._new_conn = refuse
