"""The file `.env`, whose values docker-compose 2.40 reads in the same way."""

from __future__ import annotations

import pytest

from proto.errors import InvalidError
from stack.variables.dotenv import read_dotenv

ENVIRONMENT = {"HOST": "h"}


@pytest.mark.parametrize(
    ("text", "value"),
    [
        ("A=a b ", "a b"),
        ("export A = x", "x"),
        ("A: x", "x"),
        ("A=x # comment", "x"),
        ("A=x# none", "x# none"),
        ("A=#x", "#x"),
        ('A="x # in" # out', "x # in"),
        ("A=a\"b'c", "a\"b'c"),
        ("A='$HOST \\n it\\'s'", "$HOST \\n it's"),
        ('A="$HOST\\t\\"\\$HOST\\q\\\\"', 'h\t"$HOST\\q\\'),
        ("A=$HOST-${B:-d}", "h-d"),
        ("A=pa$ $1 $(x) $$HOST$", "pa$ $1 $(x) $HOST$"),
        ('A="one\r\ntwo"\r\nB=1', "one\ntwo"),
        ("HOST=file\nA=$HOST", "h"),
        ("B=1\n\n # x\nA=$B", "1"),
        ("A=1\nA=2", "2"),
        ("HOST\nA=x", "x"),
    ],
)
def test_values(text: str, value: str) -> None:
    """Quotes are no part of a value; a dollar sign that begins no expression is."""
    assert read_dotenv(text, ENVIRONMENT, "f")["A"] == value


@pytest.mark.parametrize(
    ("text", "message"),
    [
        ("A=1\nB C=secret", "f:2: invalid variable definition"),
        ('\n\nA="secret', "f:3: the value of A has an unterminated quote"),
        (
            'A="secret" "b"',
            "f:1: the value of A has an unterminated quote, or text after the closing quote",
        ),
        ("A=secret${B", "f:1: A cannot be expanded: the expression at character 7 is malformed"),
        ("A=secret${B:?no}", "f:1: A cannot be expanded: the required variable B is missing"),
        (
            "A0=xxxxxxxxxx\n" + "".join(f"A{i}=$A{i - 1}$A{i - 1}\n" for i in range(1, 60)),
            "f:19: A18 cannot be expanded: variables and their files make the stack more than",
        ),
    ],
)
def test_mistakes_are_told_without_the_value(text: str, message: str) -> None:
    """It may be a password."""
    with pytest.raises(InvalidError) as caught:
        read_dotenv(text, {}, "f")
    assert caught.value.message.startswith(message)
    assert "secret" not in caught.value.message
