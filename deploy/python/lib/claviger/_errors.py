"""Reports exceptions to the caller of a function. Any caller receives these reports, so they never quote the project's source code."""

import _claviger

PROJECT = "/project/"  # the folder with the project's files

# Tracebacks omit the frames of the import machinery and of this package.
_HIDDEN_FILES = ("<frozen importlib", "/lib/python3.13/claviger/")

# A longer traceback keeps only this many frames from its start and its end.
_FIRST_FRAMES = 4
_LAST_FRAMES = 12

_MAX_CAUSES = 3
_MAX_MESSAGE_CHARACTERS = 4096
_MAX_STACK_BYTES = 4096


def utf8(text: str) -> bytes:
    """Encodes text for the host. An unpaired surrogate becomes an escape sequence."""
    return text.encode(errors="backslashreplace")


def _format_frame(file: str, line: int, suffix: str = "") -> str:
    return f'  File "{file.removeprefix(PROJECT)}", line {line}{suffix}\n'


def _format_traceback(e: BaseException) -> str:
    """Formats the traceback from the project's first frame on, without source lines. It returns "" if there is no frame to show."""
    lines: list[str] = []
    tb = e.__traceback__
    while tb is not None:
        code = tb.tb_frame.f_code
        is_in_project = code.co_filename.startswith(PROJECT)
        is_called_by_project = bool(lines) and not code.co_filename.startswith(_HIDDEN_FILES)
        if is_in_project or is_called_by_project:
            lines.append(_format_frame(code.co_filename, tb.tb_lineno, f", in {code.co_name}"))
        tb = tb.tb_next
    if isinstance(e, SyntaxError) and e.filename and e.lineno:
        lines.append(_format_frame(e.filename, e.lineno))
    if not lines:
        return ""

    omitted = len(lines) - _FIRST_FRAMES - _LAST_FRAMES
    if omitted > 0:
        lines[_FIRST_FRAMES:-_LAST_FRAMES] = [f"  [{omitted} more frames]\n"]
    return "Traceback (most recent call last):\n" + "".join(lines)


def _cause_of(e: BaseException) -> BaseException | None:
    """Returns the exception that led to e, by the rules that Python uses to print chained exceptions."""
    if e.__cause__:
        return e.__cause__
    return None if e.__suppress_context__ else e.__context__


def log_unhandled_exception(title: str, e: BaseException | None) -> None:
    """Logs an exception that did not end the call. The entry has its type and traceback, but not its message."""
    entry = title if e is None else f"{title}\n{_format_traceback(e)}{type(e).__name__}"
    _claviger.log_error(utf8(entry))


def report_failure(e: BaseException) -> None:
    """Tells the host that the call has failed with this exception."""
    while isinstance(e, BaseExceptionGroup):  # the message of a group only counts its members
        e = e.exceptions[0]

    stack = _format_traceback(e)
    effect = e
    for _ in range(_MAX_CAUSES):
        cause = _cause_of(effect)
        if cause is None:
            break
        # The function has caught the cause, so its message is not meant for the caller. Such messages often quote data.
        stack = f"{_format_traceback(cause)}{type(cause).__name__}\nThis led to:\n{stack}"
        effect = cause

    message = str(e)[:_MAX_MESSAGE_CHARACTERS]
    # The cut may split a character, whose remaining bytes the decoder drops.
    end_of_stack = utf8(stack)[-_MAX_STACK_BYTES:].decode(errors="ignore")
    _claviger.throw(utf8(type(e).__name__), utf8(message), end_of_stack.encode())
