"""The HTTP client for functions. The function host sends the requests."""

from __future__ import annotations

import json as _json
from collections.abc import Mapping, MutableMapping

import _claviger

from ._json import encode
from ._work import has_ended, result_of, wait_for_any

TYPE_CHECKING = False  # importing the module typing would make every snapshot larger
if TYPE_CHECKING:
    from collections.abc import Generator, Iterable
    from typing import Any, Literal

    Redirect = Literal["follow", "manual", "error"]
    Fields = Mapping[str, str | bytes | int | None] | Iterable[tuple[str, str]]
    Body = str | bytes | bytearray | memoryview


class Headers(dict[str, str]):
    """HTTP headers with case-insensitive names. Names are stored in lower case, and the values of a repeated header are joined with commas."""

    def __init__(self, fields: Mapping[str, str] | Iterable[tuple[str, str]] = ()) -> None:
        self._all: dict[str, list[str]] = {}
        pairs = fields.items() if isinstance(fields, Mapping) else fields
        for name, value in pairs:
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

    def _pairs(self) -> list[tuple[str, str]]:
        """Returns one pair of name and value for each header, and several for a repeated one."""
        pairs: list[tuple[str, str]] = []
        for name in self:
            values = self._all.get(name) or [self[name]]  # the operator |= does not update _all
            pairs.extend((name, value) for value in values)
        return pairs

    def __reduce__(self) -> tuple[Any, ...]:
        return Headers, (self._pairs(),)

    def copy(self) -> Headers:
        return Headers(self._pairs())

    # dict's own versions of these methods would bypass __getitem__ and __setitem__.
    if not TYPE_CHECKING:
        __contains__ = Mapping.__contains__
        get = Mapping.get
        setdefault = MutableMapping.setdefault
        update = MutableMapping.update


class Response:
    """An HTTP response with its complete body."""

    def __init__(self, status: int, url: str, headers: Mapping[str, str] | Iterable[tuple[str, str]], body: bytes) -> None:
        self.status = status
        self.url = url
        self.headers = Headers(headers)
        self.body = body
        self.ok = 200 <= status < 300

    def text(self) -> str:
        """Decodes the body with the charset that Content-Type names, or else as UTF-8. An invalid byte becomes U+FFFD."""
        content_type = self.headers.get("content-type", "").lower()
        after_charset = content_type.partition("charset=")[2]
        charset = after_charset.partition(";")[0].strip("\"' ")
        try:
            text = self.body.decode(charset or "utf-8", "replace")
        except (LookupError, ValueError):  # an unknown charset
            text = self.body.decode("utf-8", "replace")
        return text.removeprefix("\ufeff")

    def json(self) -> Any:
        """Parses the body as JSON."""
        try:
            return _json.loads(self.body)  # Content-Type comes second, because servers often name a wrong charset for UTF-8
        except UnicodeDecodeError:
            return _json.loads(self.text())

    def __repr__(self) -> str:
        return f"<Response [{self.status}]>"


def _request_headers(fields: Fields | None) -> Headers:
    """Converts the argument headers of fetch. It omits a header whose value is None."""
    pairs = fields.items() if fields is not None and hasattr(fields, "items") else fields or ()
    return Headers((name, _header_text(value)) for name, value in pairs if value is not None)


def _header_text(value: object) -> str:
    return value.decode("latin-1") if isinstance(value, bytes) else str(value)


def _request_body(body: Body | None, json: object, headers: Headers) -> bytes | None:
    """Encodes the arguments body and json of fetch. For JSON and text, it adds a default Content-Type to headers."""
    if json is not None:
        if body is not None:
            raise ValueError("fetch takes either body or json")
        headers.setdefault("content-type", "application/json")
        return encode(json)
    if body is None:
        return None
    if isinstance(body, str):
        headers.setdefault("content-type", "text/plain;charset=UTF-8")
        return body.encode()
    if isinstance(body, (bytes, bytearray, memoryview)):
        return bytes(body)
    raise TypeError(f"body takes str or bytes, not {type(body).__name__}; use json=, or urllib.parse.urlencode for a form")


def _read_body(request: int) -> Generator[int, None, bytes]:
    """Reads the body of a response to its end. Closing the generator cancels the request."""
    chunks: list[bytes] = []
    try:
        while True:
            chunk = yield from result_of(_claviger.fetch_read(request))
            if chunk is None:
                return b"".join(chunks)
            chunks.append(chunk)
    except GeneratorExit:
        _claviger.fetch_cancel(request)
        raise


def _exchange(url: str, method: str | None, headers: Fields | None, body: Body | None, json: object,
              redirect: Redirect) -> Generator[int, None, Response]:
    """Sends one request, and returns its response.

    fetch and fetch_async wait in different ways, so this is a generator. It yields the id of each piece of work that it needs,
    and the caller resumes it when that work has ended.
    """
    request_headers = _request_headers(headers)
    request_body = _request_body(body, json, request_headers)
    if not method:
        method = "GET" if request_body is None else "POST"
    request_head = {"method": method.upper(), "url": url, "redirect": redirect, "header": list(request_headers.items())}
    request = _claviger.fetch_start(_json.dumps(request_head), request_body)

    raw_head = yield from result_of(request)
    head = _json.loads(raw_head or b"")
    response_body = b""
    if head["body"]:
        response_body = yield from _read_body(request)
    return Response(head["status"], head["url"], head["header"] or (), response_body)


def fetch(url: str, *, method: str | None = None, headers: Fields | None = None, body: Body | None = None,
          json: object = None, redirect: Redirect = "follow") -> Response:
    """Sends an HTTP request to a server that project.yaml allows, and waits for the response.

    The default method is POST if body or json is given, and GET otherwise. If the request fails, fetch raises HostError.
    """
    exchange = _exchange(url, method, headers, body, json, redirect)
    while True:
        try:
            work = next(exchange)
        except StopIteration as end:
            response: Response = end.value
            return response
        while not has_ended(work):
            wait_for_any(-1)


async def fetch_async(url: str, *, method: str | None = None, headers: Fields | None = None, body: Body | None = None,
                      json: object = None, redirect: Redirect = "follow") -> Response:
    """Works like fetch, for coroutines. Several requests can run at once, for example with asyncio.gather."""
    from ._loop import wait_for_work  # imported late, because it loads asyncio

    exchange = _exchange(url, method, headers, body, json, redirect)
    try:
        while True:
            await wait_for_work(next(exchange))
    except StopIteration as end:
        response: Response = end.value
        return response
    finally:
        exchange.close()
