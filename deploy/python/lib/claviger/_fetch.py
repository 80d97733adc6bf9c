from __future__ import annotations

import json as _json
from collections.abc import Mapping, MutableMapping

import _claviger

from ._json import encode
from ._work import ended, result_of, wait

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Generator, Iterable
    from typing import Any, Literal

    Redirect = Literal["follow", "manual", "error"]
    Fields = Mapping[str, str | bytes | int | None] | Iterable[tuple[str, str]]
    Body = str | bytes | bytearray | memoryview


class Headers(dict[str, str]):
    """Finds a header by its name in any case. It lists names in lower case, and joins repeated headers with commas."""

    def __init__(self, fields: Mapping[str, str] | Iterable[tuple[str, str]] = ()) -> None:
        self._all: dict[str, list[str]] = {}
        for name, value in fields.items() if isinstance(fields, Mapping) else fields:
            self._all.setdefault(name.lower(), []).append(value)
        super().__init__({name: ", ".join(values) for name, values in self._all.items()})

    def get_all(self, name: str) -> list[str]:
        """Returns each value of a repeated header, such as Set-Cookie."""
        return list(self._all.get(name.lower(), ()))

    def __getitem__(self, name: str) -> str:
        return super().__getitem__(str(name).lower())

    def __setitem__(self, name: str, value: str) -> None:
        self._all[name.lower()] = [value]
        super().__setitem__(name.lower(), value)

    def __delitem__(self, name: str) -> None:
        del self._all[name.lower()]
        super().__delitem__(name.lower())

    def pop(self, name: str, *default: Any) -> Any:
        self._all.pop(name.lower(), None)
        return super().pop(name.lower(), *default)

    def __reduce__(self) -> tuple[Any, ...]:
        return Headers, ([(name, value) for name in self for value in self._all.get(name) or [self[name]]],)

    def copy(self) -> Headers:
        return Headers(*self.__reduce__()[1])

    if not TYPE_CHECKING:  # these methods of dict do not go through those above
        __contains__, get, setdefault, update = Mapping.__contains__, Mapping.get, MutableMapping.setdefault, MutableMapping.update


class Response:
    """The whole answer of a server."""

    def __init__(self, status: int, url: str, headers: Mapping[str, str] | Iterable[tuple[str, str]], body: bytes) -> None:
        self.status, self.url, self.headers, self.body = status, url, Headers(headers), body
        self.ok = 200 <= status < 300

    def text(self) -> str:
        """Decodes the body by the charset of Content-Type, or else as UTF-8. An invalid byte becomes U+FFFD."""
        charset = self.headers.get("content-type", "").lower().partition("charset=")[2].partition(";")[0].strip("\"' ")
        try:
            text = self.body.decode(charset or "utf-8", "replace")
        except (LookupError, ValueError):  # an unknown charset
            text = self.body.decode("utf-8", "replace")
        return text.removeprefix("\ufeff")

    def json(self) -> Any:
        try:
            return _json.loads(self.body)  # servers often name a wrong charset for UTF-8
        except UnicodeDecodeError:
            return _json.loads(self.text())

    def __repr__(self) -> str:
        return f"<Response [{self.status}]>"


def _exchange(url: str, method: str | None, headers: Fields | None, body: Body | None, json: object,
              redirect: Redirect) -> Generator[int, None, Response]:
    """Makes one request. It yields the work for which it must wait."""
    pairs = headers.items() if headers is not None and hasattr(headers, "items") else headers or ()
    fields = Headers((name, value.decode("latin-1") if isinstance(value, bytes) else str(value)) for name, value in pairs if value is not None)
    if json is not None:
        if body is not None:
            raise ValueError("fetch takes either body or json")
        body = encode(json)
        fields.setdefault("content-type", "application/json")
    if isinstance(body, str):
        body = body.encode()
        fields.setdefault("content-type", "text/plain;charset=UTF-8")
    elif isinstance(body, (bytes, bytearray, memoryview)):
        body = bytes(body)
    elif body is not None:
        raise TypeError(f"body takes str or bytes, not {type(body).__name__}; use json=, or urllib.parse.urlencode for a form")
    method = (method or ("GET" if body is None else "POST")).upper()
    request = _claviger.fetch_start(_json.dumps({"method": method, "url": url, "redirect": redirect, "header": list(fields.items())}), body)
    head = _json.loads((yield from result_of(request)) or b"")
    pieces = []
    try:
        while head["body"] and (piece := (yield from result_of(_claviger.fetch_read(request)))) is not None:
            pieces.append(piece)
    except GeneratorExit:
        _claviger.fetch_cancel(request)
        raise
    return Response(head["status"], head["url"], head["header"] or (), b"".join(pieces))


def fetch(url: str, *, method: str | None = None, headers: Fields | None = None, body: Body | None = None,
          json: object = None, redirect: Redirect = "follow") -> Response:
    """Asks a server that project.yaml lists. The method is GET, or POST with body or json. A failure is a HostError."""
    exchange = _exchange(url, method, headers, body, json, redirect)
    while True:
        try:
            work = next(exchange)
        except StopIteration as end:
            response: Response = end.value
            return response
        while not ended(work):
            wait(-1)


async def fetch_async(url: str, *, method: str | None = None, headers: Fields | None = None, body: Body | None = None,
                      json: object = None, redirect: Redirect = "follow") -> Response:
    """Is fetch for coroutines. Several requests can run at once, for example with asyncio.gather."""
    from ._loop import end_of

    exchange = _exchange(url, method, headers, body, json, redirect)
    try:
        while True:
            await end_of(next(exchange))
    except StopIteration as end:
        response: Response = end.value
        return response
    finally:
        exchange.close()
