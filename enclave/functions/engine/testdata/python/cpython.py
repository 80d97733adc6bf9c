"""Runs one of CPython's own test modules."""

import io
import sys
import tempfile
import unittest
from typing import Any


def _temporary_file(mode: str, **options: Any) -> io.TextIOWrapper:
    return io.TextIOWrapper(io.BytesIO(), **options)


def run(name: str) -> dict[str, object]:
    if name == "test_csv":
        tempfile.TemporaryFile = _temporary_file  # type: ignore[assignment]  # functions cannot write files
    __import__("test." + name)
    result = unittest.TestResult()
    unittest.defaultTestLoader.loadTestsFromModule(sys.modules["test." + name]).run(result)
    failed = [f"{test}\n{text[-1000:]}" for test, text in result.failures + result.errors] + [str(test) for test in result.unexpectedSuccesses]
    skipped: dict[str, int] = {}
    for _, reason in result.skipped:
        skipped[reason] = skipped.get(reason, 0) + 1
    return {"ran": result.testsRun, "failed": failed, "skipped": skipped}
