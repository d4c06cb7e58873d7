"""The names of accounts, organizations, teams and roles, and how many there may be. Pure."""

from __future__ import annotations

import re

from proto.errors import InvalidError
from proto.text import quoted

SUBJECT_NAME_CHARACTERS_MAX = 128
DESCRIPTION_CHARACTERS_MAX = 1024
ACCOUNTS_MAX = 10_000
GROUPS_MAX = 10_000
COLLECTIONS_MAX = 20_000
ROLES_MAX = 1_000
GRANTS_MAX = 100_000
EXTERNAL_GROUPS_MAX = 100

NAME_PATTERN = re.compile(r"[A-Za-z0-9][A-Za-z0-9_.@+-]*")
"""A user's name is also the last part of the path of their collection."""


def check_subject_name(noun: str, name: str) -> None:
    """Reject the name of an account, organization or role, or the second part of a team's."""
    if len(name) > SUBJECT_NAME_CHARACTERS_MAX or not NAME_PATTERN.fullmatch(name):
        raise InvalidError(
            f"invalid {noun} name {quoted(name)}: use at most {SUBJECT_NAME_CHARACTERS_MAX} "
            "letters, digits and _ . @ + -, beginning with a letter or digit"
        )


def check_description(text: str) -> None:
    """Reject a description that is too long, or is more than one line of text."""
    if len(text) > DESCRIPTION_CHARACTERS_MAX or not text.isprintable():
        raise InvalidError(
            f"a description must be one line of at most {DESCRIPTION_CHARACTERS_MAX} characters"
        )
