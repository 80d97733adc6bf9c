"""Gives time.strftime, and so datetime, the directives of glibc. For one that it does not know, the C library of WASI drops the whole text."""

import re
import time

_DIRECTIVE = re.compile(r"%([-_0^#]*)([0-9]{0,3})[EO]?(.?)", re.DOTALL)
_NUMBERS = {**dict.fromkeys("CdgGHIjmMSuUVwWyY", "0"), **dict.fromkeys("ekls", " ")}  # with their padding
_TEXTS = frozenset("aAbBcDFhnpPrRtTxXzZ%")
_STAND_INS = {"k": "H", "l": "I", "P": "p"}
_strftime = time.strftime


def _field(directive: re.Match[str], when: time.struct_time) -> str:
    flags, width, letter = directive.groups()
    if letter not in _NUMBERS and letter not in _TEXTS:
        return directive[0]
    text = _strftime("%" + _STAND_INS.get(letter, letter), when)
    pad = flags.replace("^", "").replace("#", "")[-1:]
    if letter in _NUMBERS:
        size = max(int(width or 0), 0 if pad == "-" else len(text))
        return str(int(text)).rjust(size, {"": _NUMBERS[letter], "0": "0"}.get(pad, " "))
    if letter == "P" or "#" in flags and letter in "pZ":
        text = text.lower()
    elif "^" in flags or "#" in flags and letter in "aAbBh":
        text = text.upper()
    return text.rjust(int(width or 0), "0" if pad == "0" else " ")


def strftime(format: str, when: time.struct_time | None = None, /) -> str:
    moment = time.localtime() if when is None else when
    return _DIRECTIVE.sub(lambda directive: _field(directive, moment), format)
