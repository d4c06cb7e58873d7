"""The JSON of a catalog's templates. Pure."""

from __future__ import annotations

import re
from collections.abc import Mapping

import msgspec

from proto.errors import InvalidError

TEMPLATES_PATH = "/templates/v1"
CATALOG_LABEL = "swarm.catalog"
"""A label of the cluster: the git address of the catalog that an administrator has named."""
_LOGIN = re.compile(r"https?://[^/]*@|\w+://[^/:]*:[^/]*@", re.IGNORECASE)


def check_address(address: str) -> None:
    """Refuse the address of a catalog that has a login, since each project records it."""
    if _LOGIN.match(address):
        raise InvalidError("the catalog's address has a login: use git's credential helper")


class WireTemplate(msgspec.Struct, frozen=True, rename="pascal"):
    """An entry of a catalog. `Keywords` are its tags and its category."""

    name: str
    description: str
    keywords: str


class WireTemplateProject(msgspec.Struct, frozen=True, rename="pascal"):
    """The texts of a project by their paths, and what its user has to know.

    `Accesses` reach beyond the stack. The variables in `Required` need a value, and those in
    `Empty` have none.
    """

    files: Mapping[str, str]
    hosts: list[str]
    accesses: list[str]
    required: list[str]
    empty: list[str]
