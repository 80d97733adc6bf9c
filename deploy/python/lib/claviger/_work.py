"""Tracks the work that the host does in the background for fetch."""

from __future__ import annotations

import _claviger

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Generator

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


def result_of(work: int) -> Generator[int, None, bytes | None]:
    try:
        yield work
    except GeneratorExit:
        _claviger.fetch_cancel(work)
        raise
    if isinstance(result := _results.pop(work), _claviger.HostError):
        raise result
    return result
