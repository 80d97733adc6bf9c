"""Helpers for the tests that 'claviger fn test' runs."""

import re
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

from . import fetch


class CallError(Exception):
    """A call has failed. code is the error code, such as script_error, and name is the type of the exception that the function raised."""

    def __init__(self, code: str, name: str, message: str) -> None:
        super().__init__(f"{name or code}: {message}")
        self.code = code
        self.name = name


def call(function: str, *args: object) -> Any:
    """Calls a function of the project as a real caller would: end-to-end encrypted, and in a transaction of its own."""
    # 'claviger fn test' adds this file. It holds the URL at which the command accepts calls from tests.
    with open("/project/.functions", encoding="utf-8") as url_file:
        answer = fetch(url_file.read() + function, json=args).json()
    for line in answer.get("logs", ()):
        print(f"{function}: {line['text']}")
    error = answer.get("error")
    if error:
        print(f"{function} failed with {error['text']}")
        raise CallError(error["code"], error["name"], error["message"])
    return answer.get("value")


@contextmanager
def raises(expected: type[Exception] = Exception, *, match: str = "") -> Iterator[None]:
    """Fails the test unless the block raises an exception of the expected type whose message contains the regular expression match."""
    try:
        yield
    except expected as e:
        if not re.search(match, str(e)):
            raise AssertionError(f"failed with {str(e)!r}, want {match!r}") from None
    else:
        raise AssertionError(f"did not raise {expected.__name__}")
