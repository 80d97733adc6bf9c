"""For the tests that 'claviger fn test' runs."""

import re
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

from . import fetch


class CallError(Exception):
    """A call has failed. The code is that of the reference, such as script_error, and the name that of the exception."""

    def __init__(self, code: str, name: str, message: str) -> None:
        super().__init__(f"{name or code}: {message}")
        self.code, self.name = code, name


def call(function: str, *args: object) -> Any:
    """Calls a function of the project as a caller does, sealed and in a transaction of its own."""
    with open("/project/.functions", encoding="utf-8") as url:
        answer = fetch(url.read() + function, json=args).json()
    for line in answer.get("logs", ()):
        print(f"{function}: {line['text']}")
    if error := answer.get("error"):
        print(f"{function} failed with {error['text']}")
        raise CallError(error["code"], error["name"], error["message"])
    return answer.get("value")


@contextmanager
def raises(expected: type[Exception] = Exception, *, match: str = "") -> Iterator[None]:
    """Fails unless the block raises such an exception, with a text in which the regular expression is found."""
    try:
        yield
    except expected as e:
        if not re.search(match, str(e)):
            raise AssertionError(f"failed with {str(e)!r}, want {match!r}") from None
    else:
        raise AssertionError(f"did not raise {expected.__name__}")
