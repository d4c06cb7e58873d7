"""Decodes JSON that came from outside: from a client, a registry, an archive, another program.

Input from outside can be wrong in many ways: bytes that are not UTF-8, text that is not JSON,
values of the wrong type, objects nested too deeply for the decoder. The decoder raises an exception
of another class for each, and one that a caller forgets becomes a traceback. `decode_json` raises
one class of exception for all of them. Pure.
"""

from __future__ import annotations

import msgspec

from proto.text import printable

REASON_CHARACTERS_MAX = 300


class JsonError(ValueError):
    """JSON cannot be decoded; the text continues a sentence that begins with the JSON's name."""


def decode_json[T](data: bytes | str, kind: type[T]) -> T:
    """Decode JSON as a value of the type `kind`; with `object` it may be any value.

    Raises:
        JsonError: the data is not UTF-8, not JSON, of another type, or nested too deeply.
    """
    try:
        return msgspec.json.decode(data, type=kind)
    except RecursionError:
        raise JsonError("is nested too deeply") from None
    except UnicodeError:
        raise JsonError("is not UTF-8") from None
    except msgspec.MsgspecError as error:
        raise JsonError(
            f"is not JSON of the expected form: {printable(str(error), REASON_CHARACTERS_MAX)}"
        ) from None
