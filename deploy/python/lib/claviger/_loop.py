"""An event loop for asyncio without sockets and threads. It waits for requests and for the call's clock."""

import asyncio
import math
import time
from typing import Any

from . import _sockets, _work
from ._errors import log_lost_exception

_waiting: dict[int, asyncio.Future[None]] = {}


class Deadlock(BaseException):
    """All tasks wait, and nothing is left that could wake one. The engine knows this name."""


async def end_of(work: int) -> None:
    _waiting[work] = asyncio.get_running_loop().create_future()
    try:
        await _waiting[work]
    finally:
        del _waiting[work]


def _wake() -> bool:
    ready = [future for work, future in _waiting.items() if _work.ended(work) and not future.done()]
    for future in ready:
        future.set_result(None)
    return bool(ready)


class _Selector:
    def select(self, timeout: float | None) -> None:
        ms = -1 if timeout is None else math.ceil(timeout * 1000)
        if _wake():  # a blocking fetch has collected the results
            return
        if _waiting:
            _work.wait(ms)
            _wake()
        elif ms < 0:
            raise Deadlock("all tasks wait, and nothing is left that could wake one")
        elif ms > 0:
            time.sleep(ms / 1000)


class _Loop(asyncio.BaseEventLoop):
    _selector = _Selector()
    getaddrinfo = getnameinfo = _sockets.refuse  # they would fail for lack of threads

    def default_exception_handler(self, context: dict[str, Any]) -> None:
        log_lost_exception(context["message"].partition("(")[0], context.get("exception"))  # arguments of a callback follow the bracket

    def _process_events(self, events: None) -> None:
        pass

    def _write_to_self(self) -> None:
        pass


class _Policy(asyncio.events.BaseDefaultEventLoopPolicy):
    _loop_factory = _Loop


asyncio.set_event_loop_policy(_Policy())  # type: ignore[abstract]  # the missing methods are for child processes
