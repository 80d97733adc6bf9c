"""Ordinary work for BenchmarkPython. As a program, it does the task of each line of its input, and prints result and processor time."""

import json
import re
import sys
import time

_RECORDS = [{"id": i, "name": f"user {i}", "tags": ["a", "b"], "score": i * 0.5} for i in range(1000)]
_TEXT = " ".join(f"user{i}@example.org wrote on 2030-01-{i % 28 + 1:02}" for i in range(2000))


def _fibonacci(n: int) -> int:
    return n if n < 2 else _fibonacci(n - 1) + _fibonacci(n - 2)


def loop() -> int:
    total = 0
    for i in range(300_000):
        total = (total + i * 7) % 1_000_003
    return total


def recursion() -> int:
    return _fibonacci(26)


def codec() -> int:
    return sum(len(json.loads(json.dumps(_RECORDS))) for _ in range(10))


def sort() -> int:
    return sorted(range(100_000), key=lambda i: i * 7919 % 100_003)[500]


def regexp() -> int:
    return sum(len(re.findall(r"(\w+)@(\w+)\.org|\d{4}-\d\d-\d\d", _TEXT)) for _ in range(5))


def nothing() -> int:
    return 0


if __name__ == "__main__":
    for line in sys.stdin:
        start = time.process_time_ns()
        print(globals()[line.strip()](), time.process_time_ns() - start, flush=True)
