"""Finds and runs the tests of one file for 'claviger fn test'. It belongs to the command, so it works with every pinned interpreter."""

import os
import sys
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from types import AsyncGeneratorType, CodeType, CoroutineType, GeneratorType
from typing import Any

from claviger import testing

__all__ = ["collect", "run"]


def call_as(caller: str, function: str, *args: object) -> Any:
    """Works like testing.call, as a caller that project.yaml lists."""
    if not isinstance(caller, str) or not caller:
        raise TypeError("the first argument must be the name of a caller in project.yaml")
    # The import of urllib.parse would slow every test down.
    escaped = "".join(chr(byte) if bytes([byte]).isalnum() or byte in b"-_." else f"%{byte:02X}" for byte in caller.encode())
    return testing.call(f"{function}@{escaped}", *args)


testing.call_as = call_as  # type: ignore[attr-defined]

with open("/project/.test", encoding="utf-8") as named:
    folder, file = os.path.split("/project/" + named.read())
sys.path.insert(0, folder)
module = __import__(file.removesuffix(".py"))
if module.__file__ != f"{folder}/{file}":
    raise ImportError(f"{file} has the name of another module: rename it")
unittest: Any = sys.modules.get("unittest")  # its import is slow, and most files do without it


def is_case(owner: object) -> bool:
    return unittest is not None and isinstance(owner, type) and issubclass(owner, unittest.TestCase)


def find_tests(owner: Any, prefix: str = "") -> Iterator[tuple[str, Any]]:
    """Yields the names of tests with their owners, which are the module and its classes. The rules are those of pytest."""
    for name in dir(owner):
        value = getattr(owner, name, None)
        if isinstance(value, type):
            if name.startswith("Test") or is_case(value):
                yield from find_tests(value, f"{prefix}{name}.")
        elif name.startswith("test") and callable(value):
            if prefix or name.startswith("test_") or getattr(value, "__module__", None) == module.__name__:
                yield prefix + name, owner
        elif name == "runTest" and is_case(owner) and owner is not unittest.FunctionTestCase:
            yield prefix + name, owner


def find_definitions(code: CodeType) -> Iterator[CodeType]:
    for inner in code.co_consts:
        if isinstance(inner, CodeType):
            if inner.co_name.startswith("test_"):
                yield inner
            yield from find_definitions(inner)


tests = dict(find_tests(module))


def collect() -> list[dict[str, str]]:
    """Lists the tests. A definition that looks like a test and cannot run is among them, with the reason."""
    reached = set(tests)
    for name, owner in tests.items():
        member = name.rpartition(".")[2]
        reached.add(getattr(getattr(owner, member), "__qualname__", ""))
        reached.update(f"{base.__qualname__}.{member}" for base in getattr(owner, "__mro__", ()))
    found = [{"name": name} for name in tests]
    definitions = list(find_definitions(module.__loader__.get_code(module.__name__)))  # type: ignore[union-attr]
    last = {code.co_qualname: code for code in definitions}
    for code in definitions:
        name, line = code.co_qualname, code.co_firstlineno
        if name not in reached:
            found.append({"name": name, "skipped": f"line {line}: a test stands at the top of the file, in a class Test..., or in a unittest.TestCase"})
        elif last[name] is not code:
            found.append({"name": name, "skipped": f"line {line}: line {last[name].co_firstlineno} defines the same name again"})
    if hasattr(module, "load_tests"):
        found.append({"name": "load_tests", "skipped": "'claviger fn test' does not call it"})
    return found


def finish(result: object) -> None:
    """Runs the body of a test that has only returned an object."""
    if isinstance(result, CoroutineType):
        import asyncio

        asyncio.run(result)
    elif isinstance(result, (GeneratorType, AsyncGeneratorType)):
        raise TypeError("the test has not run, because it contains yield")


def run_case(owner: Any, member: str) -> str:
    raised: list[BaseException] = []

    class Result(unittest.TestResult):  # type: ignore[misc]
        def addError(self, test: object, error: Any) -> None:
            raised.append(error[1])

        addFailure = addError

        def addSubTest(self, test: object, subtest: object, error: Any) -> None:
            if error:
                print("failed:", subtest)
                raised.append(error[1])

    case, result = owner(member), Result()
    # By itself, unittest passes a generator or a coroutine without running it.
    invoke = getattr(case, "_callMaybeAsync", lambda method: method())  # of IsolatedAsyncioTestCase
    case._callTestMethod = lambda method: finish(invoke(method))
    unittest.TestSuite([case]).run(result)
    if raised:
        raise raised[0]
    if result.unexpectedSuccesses:
        raise AssertionError("the test has passed, but is marked with expectedFailure")
    return str(result.skipped[0][1] or "no reason given") if result.skipped else ""


def call_hook(holder: object, name: str, subject: object) -> None:
    """Calls a function such as setup_method. Its parameter is optional."""
    if hook := getattr(holder, name, None):
        takes_subject = hook.__code__.co_argcount > hasattr(hook, "__self__")
        finish(hook(subject) if takes_subject else hook())


def run_plain(owner: Any, member: str) -> None:
    holder = owner if owner is module else owner()
    test: Callable[[], object] = getattr(holder, member)
    scopes = [(module, "function", test)] if owner is module else [(owner, "class", owner), (holder, "method", test)]
    with ExitStack() as teardowns:
        for hooks, scope, subject in scopes:
            call_hook(hooks, "setup_" + scope, subject)
            teardowns.callback(call_hook, hooks, "teardown_" + scope, subject)
        finish(test())


def run(name: str) -> str:
    """Runs one test. It raises if the test fails, and returns the reason if the test skips itself."""
    owner, member = tests[name], name.rpartition(".")[2]
    call_hook(module, "setup_module", module)
    try:
        if is_case(owner):
            return run_case(owner, member)
        run_plain(owner, member)
        return ""
    except Exception as e:
        if unittest is None or not isinstance(e, unittest.SkipTest):
            raise
        return str(e) or "no reason given"
    finally:
        call_hook(module, "teardown_module", module)
