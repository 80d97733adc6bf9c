from __future__ import annotations

import json as _json

import _claviger

from ._json import encode

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Generator, Mapping
    from typing import Any, Literal

    Redirect = Literal["follow", "manual", "error"]


class Response:
    """The whole answer of a server. The names of its headers are in lower case."""

    def __init__(self, status: int, url: str, headers: dict[str, str], body: bytes) -> None:
        self.status, self.url, self.headers, self.body = status, url, headers, body
        self.ok = 200 <= status < 300

    def text(self) -> str:
        return self.body.decode("utf-8").removeprefix("\ufeff")

    def json(self) -> Any:
        return _json.loads(self.body)


# The host gives each request, and each read of a body, a number. The results of finished work wait here.
_results: dict[int, bytes | None | _claviger.HostError] = {}


def wait(ms: int) -> int:
    """Waits until some work ends, and returns its number. It returns 0 after ms, unless that is -1."""
    if work := _claviger.fetch_wait(ms):
        try:
            _results[work] = _claviger.fetch_result()
        except _claviger.HostError as e:
            _results[work] = e
    return work


def ended(work: int) -> bool:
    return work in _results


def _result(work: int) -> Generator[int, None, bytes | None]:
    try:
        yield work
    except GeneratorExit:
        _claviger.fetch_cancel(work)
        raise
    if isinstance(result := _results.pop(work), _claviger.HostError):
        raise result
    return result


def _exchange(url: str, method: str | None, headers: Mapping[str, str] | None, body: str | bytes | None, json: object,
              redirect: Redirect) -> Generator[int, None, Response]:
    """Makes one request. It yields the work for which it must wait."""
    fields = {name.lower(): value for name, value in (headers or {}).items()}
    if json is not None:
        if body is not None:
            raise ValueError("fetch takes either body or json")
        body = encode(json)
        fields.setdefault("content-type", "application/json")
    if isinstance(body, str):
        body = body.encode()
        fields.setdefault("content-type", "text/plain;charset=UTF-8")
    method = (method or ("GET" if body is None else "POST")).upper()
    request = _claviger.fetch_start(_json.dumps({"method": method, "url": url, "redirect": redirect, "header": list(fields.items())}), body)
    head = _json.loads((yield from _result(request)) or b"")
    pieces = []
    try:
        while head["body"] and (piece := (yield from _result(_claviger.fetch_read(request)))) is not None:
            pieces.append(piece)
    except GeneratorExit:
        _claviger.fetch_cancel(request)
        raise
    got: dict[str, str] = {}
    for name, value in head["header"] or ():
        name = name.lower()
        got[name] = f"{got[name]}, {value}" if name in got else value
    return Response(head["status"], head["url"], got, b"".join(pieces))


def fetch(url: str, *, method: str | None = None, headers: Mapping[str, str] | None = None, body: str | bytes | None = None,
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


async def fetch_async(url: str, *, method: str | None = None, headers: Mapping[str, str] | None = None, body: str | bytes | None = None,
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
