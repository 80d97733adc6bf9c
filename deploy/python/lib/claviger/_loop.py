"""An event loop for asyncio that needs neither sockets nor threads. It waits only for fetch requests and for timers."""

import asyncio
import math
import time
from typing import Any

from . import _sockets, _work
from ._errors import log_unhandled_exception

# The futures on which tasks wait, by the id of the host's work.
_waiting: dict[int, asyncio.Future[None]] = {}


class Deadlock(BaseException):
    """All tasks wait, and nothing is left that could wake one. The engine recognises this exception by its name."""


async def wait_for_work(work: int) -> None:
    """Suspends the current task until the host has finished this work."""
    _waiting[work] = asyncio.get_running_loop().create_future()
    try:
        await _waiting[work]
    finally:
        del _waiting[work]


def _wake_tasks() -> bool:
    """Wakes the tasks whose work has ended, and reports whether there were any."""
    ready = [future for work, future in _waiting.items() if _work.has_ended(work) and not future.done()]
    for future in ready:
        future.set_result(None)
    return bool(ready)


class _Selector:
    """Replaces the selector in which an event loop waits for I/O."""

    def select(self, timeout: float | None) -> None:
        ms = -1 if timeout is None else math.ceil(timeout * 1000)
        if _wake_tasks():  # a blocking fetch may have collected results while it waited for its own
            return
        if _waiting:
            _work.wait_for_any(ms)
            _wake_tasks()
        elif ms < 0:
            raise Deadlock("all tasks wait, and nothing is left that could wake one")
        elif ms > 0:
            time.sleep(ms / 1000)


class _Loop(asyncio.BaseEventLoop):
    _selector = _Selector()
    getaddrinfo = getnameinfo = _sockets.refuse  # the originals would fail with an error about threads

    def default_exception_handler(self, context: dict[str, Any]) -> None:
        # The message may quote the arguments of a callback in parentheses, and the log must not reveal them.
        title = context["message"].partition("(")[0]
        log_unhandled_exception(title, context.get("exception"))

    # BaseEventLoop requires these two methods, but there are no I/O events to process, and no other threads that wake the loop.

    def _process_events(self, events: None) -> None:
        pass

    def _write_to_self(self) -> None:
        pass


class _Policy(asyncio.events.BaseDefaultEventLoopPolicy):
    _loop_factory = _Loop


asyncio.set_event_loop_policy(_Policy())  # type: ignore[abstract]  # the missing methods are for child processes
