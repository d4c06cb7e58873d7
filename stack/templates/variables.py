"""Rewrites the variables in the texts of a template. Pure.

Source: `generateEnvValue` of Coolify, for the kinds and their lengths.
"""

from __future__ import annotations

import hashlib
import re
from collections.abc import Iterable

from proto.deployments.generated import Recipe
from proto.deployments.gitwire import HOST_VARIABLE
from proto.errors import InvalidError

PREFIX = "TPL_"
ADDRESS = re.compile(r"SERVICE_(?P<kind>URL|FQDN)_(?P<name>[\w-]+?)(?:_(?P<port>\d+))?")
_SECRET = re.compile(r"SERVICE_(PASSWORD|BASE64|REALBASE64|HEX)(?:_(32|64|128))?_\w+")
_USER = re.compile(r"SERVICE_(?:LOWERCASE)?USER_\w+")
_UNSUPPORTED = re.compile(r"SERVICE_(SUPABASEANON|SUPABASESERVICE|PASSWORDWITHSYMBOLS)_\w+")
_NAME = r"[A-Za-z_]\w*"
_USE = re.compile(rf"\$\$|\$\{{({_NAME})\}}|\$({_NAME})|\$\{{({_NAME})(?=[:?+-])", re.ASCII)
_DEFAULT = re.compile(rf"(?<!\$)\$\{{({_NAME}):?-((?:[^{{}}]|\$\{{\w+\}})+)\}}", re.ASCII)
_REQUIRED = re.compile(rf"(?<!\$)\$\{{({_NAME}):?\?", re.ASCII)
_MENTION = re.compile(r"\$\{?(SERVICE_\w+)", re.ASCII)


class Variables:
    """The variables of one template.

    Attributes:
        recipes: those that are generated.
        addresses: the names of the hosts that its texts have used.
        required, empty: the new names of those that need a value, and of those without one.
    """

    def __init__(self, texts: Iterable[str], host: str, main: str) -> None:
        """Find the defaults in all `texts`. The address `main` gets the host itself."""
        self._host, self._main = host, main
        self._defaults: dict[str, str] = {}
        self.recipes: dict[str, Recipe] = {}
        self.addresses: set[str] = set()
        self.required: set[str] = set()
        self.empty: set[str] = set()
        for text in texts:
            self._defaults = dict(_DEFAULT.findall(text)) | self._defaults
            names = _REQUIRED.findall(text)
            self.required.update(PREFIX + name for name in names if not is_provided(name))

    def name_host(self, address: str) -> str:
        """Return the expression for a host. Further ones are siblings, so a wildcard covers all."""
        own = "" if address == self._main else f"{address.lower().replace('_', '-')}-"
        return f"{own}${{{HOST_VARIABLE}:-{self._host}}}"

    def rewrite(self, text: str, *, shares_defaults: bool = True) -> str:
        """Return a text with ordinary variables.

        Raises:
            InvalidError: it has one that cannot be translated.
        """

        def replace(use: re.Match[str]) -> str:
            if name := use[1] or use[2]:
                return self._expand(name, shares_defaults=shares_defaults)
            if not use[3]:
                return use[0]
            if is_provided(use[3]) and self._expand(use[3]) != f"${{{use[3]}}}":
                raise InvalidError(f"the variable {use[3]} with a default or a condition")
            return f"${{{use[3] if is_provided(use[3]) else PREFIX + use[3]}"

        return _USE.sub(replace, text)

    def _expand(self, name: str, *, shares_defaults: bool = True) -> str:
        if _UNSUPPORTED.fullmatch(name):
            raise InvalidError(f"the generated variable {name}")
        if found := ADDRESS.fullmatch(name):
            self.addresses.add(found["name"])
            return "https://" * (found["kind"] == "URL") + self.name_host(found["name"])
        if found := _SECRET.fullmatch(name):
            self.recipes[name] = _choose_recipe(found[1], int(found[2] or 32))
            return f"${{{name}}}"
        if _USER.fullmatch(name):
            return (
                f"${{{name}:-u{hashlib.sha256(f'{self._host} {name}'.encode()).hexdigest()[:15]}}}"
            )
        default = self._defaults.get(name, "") if shares_defaults else ""
        if not default and PREFIX + name not in self.required:
            self.empty.add(PREFIX + name)
        return f"${{{PREFIX}{name}:-{self.rewrite(default, shares_defaults=False)}}}"


def is_provided(name: str) -> bool:
    """Tell whether Coolify makes the value of a variable."""
    return any(kind.fullmatch(name) for kind in (ADDRESS, _SECRET, _USER, _UNSUPPORTED))


def list_mentioned(texts: Iterable[str]) -> list[str]:
    """Return the provided variables that some scripts read from their environment."""
    return sorted({name for text in texts for name in _MENTION.findall(text) if is_provided(name)})


def _choose_recipe(kind: str, size: int) -> Recipe:
    if kind == "HEX":
        return Recipe(bytes=size // 2, encoding="hex")
    return Recipe(bytes=size, encoding="base64") if kind == "REALBASE64" else Recipe(length=size)
