"""Tracks the work that the host does in the background for fetch."""

from __future__ import annotations

import _claviger

TYPE_CHECKING = False  # importing the module typing would make every snapshot larger
if TYPE_CHECKING:
    from collections.abc import Generator

# Each request, and each read of a body, is a piece of work to which the host gives an id. This dictionary holds the results of
# finished work, by id, until result_of takes them.
_results: dict[int, bytes | None | _claviger.HostError] = {}


def wait_for_any(timeout_ms: int) -> None:
    """Waits until any piece of work ends, and stores its result. It gives up after timeout_ms, unless that is -1."""
    work = _claviger.fetch_wait(timeout_ms)
    if work == 0:  # the timeout has passed
        return
    try:
        _results[work] = _claviger.fetch_result()
    except _claviger.HostError as e:
        _results[work] = e


def has_ended(work: int) -> bool:
    return work in _results


def result_of(work: int) -> Generator[int, None, bytes | None]:
    """Yields the id, so that the caller waits for the work, and then returns or raises its result. Closing the generator cancels the work."""
    try:
        yield work
    except GeneratorExit:
        _claviger.fetch_cancel(work)
        raise
    result = _results.pop(work)
    if isinstance(result, _claviger.HostError):
        raise result
    return result
