"""Adds the directives and flags of glibc to time.strftime, and so to datetime.

The C library of WASI returns an empty string if the format has a directive that it does not know.
"""

import re
import time

# The groups are the flags, the width and the conversion letter. The modifiers E and O are ignored.
_DIRECTIVE = re.compile(r"%([-_0^#]*)([0-9]{0,3})[EO]?(.?)", re.DOTALL)

# The letters that produce a number, each with its default padding character, and the letters that produce text.
_NUMBER_LETTERS = {**dict.fromkeys("CdgGHIjmMSuUVwWyY", "0"), **dict.fromkeys("ekls", " ")}
_TEXT_LETTERS = frozenset("aAbBcDFhnpPrRtTxXzZ%")

# Letters that WASI does not have, each with a letter that differs from it only in padding or case.
_SUBSTITUTES = {"k": "H", "l": "I", "P": "p"}

_wasi_strftime = time.strftime


def _format_number(text: str, letter: str, padding_flag: str, width: int) -> str:
    """Pads a number again. The flag "0" pads with zeros, "_" pads with spaces, and "-" pads only up to an explicit width."""
    if padding_flag != "-":
        width = max(width, len(text))
    if padding_flag == "":
        fill = _NUMBER_LETTERS[letter]
    elif padding_flag == "0":
        fill = "0"
    else:
        fill = " "
    return str(int(text)).rjust(width, fill)


def _change_case(text: str, letter: str, flags: str) -> str:
    """Applies the flag "^", which selects upper case, and the flag "#", which selects the opposite of a directive's usual case."""
    swaps_case = "#" in flags
    if letter == "P" or (swaps_case and letter in "pZ"):
        return text.lower()
    if "^" in flags or (swaps_case and letter in "aAbBh"):
        return text.upper()
    return text


def _format_directive(directive: re.Match[str], when: time.struct_time) -> str:
    flags, digits, letter = directive.groups()
    if letter not in _NUMBER_LETTERS and letter not in _TEXT_LETTERS:
        return directive[0]  # an unknown directive stays as it is

    text = _wasi_strftime("%" + _SUBSTITUTES.get(letter, letter), when)
    width = int(digits or 0)
    padding_flag = flags.replace("^", "").replace("#", "")[-1:]  # the last one wins
    if letter in _NUMBER_LETTERS:
        return _format_number(text, letter, padding_flag, width)
    return _change_case(text, letter, flags).rjust(width, "0" if padding_flag == "0" else " ")


def strftime(format: str, when: time.struct_time | None = None, /) -> str:
    moment = time.localtime() if when is None else when
    return _DIRECTIVE.sub(lambda directive: _format_directive(directive, moment), format)
