"""Describes exceptions to the caller of a function."""

import _claviger

PROJECT = "/project/"


def utf8(text: str) -> bytes:
    return text.encode(errors="backslashreplace")


def frames(e: BaseException) -> str:
    """Formats a traceback from the project's first frame on. It has no lines of the source, because any caller gets it."""
    places: list[tuple[str, int, str]] = []
    tb = e.__traceback__
    while tb is not None:
        code = tb.tb_frame.f_code
        if code.co_filename.startswith(PROJECT) or places and not code.co_filename.startswith(("<frozen importlib", "/lib/python3.13/claviger/")):
            places.append((code.co_filename, tb.tb_lineno, f", in {code.co_name}"))
        tb = tb.tb_next
    if isinstance(e, SyntaxError) and e.filename and e.lineno:
        places.append((e.filename, e.lineno, ""))
    lines = [f'  File "{file.removeprefix(PROJECT)}", line {line}{where}\n'
             for file, line, where in (places if len(places) <= 16 else places[:4] + places[-12:])]
    if len(places) > 16:
        lines.insert(4, f"  [{len(places) - 16} more frames]\n")
    return "Traceback (most recent call last):\n" + "".join(lines) if lines else ""


def log_lost_exception(title: str, e: BaseException | None) -> None:
    """Logs an exception that has not ended the call. The log gets neither its message nor the source."""
    _claviger.log_error(utf8(title if e is None else f"{title}\n{frames(e)}{type(e).__name__}"))
