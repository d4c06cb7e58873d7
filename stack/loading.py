"""Combines compose files into one manifest, in which every value has its long form. Pure.

The caller provides the function that reads files, and the environment variables.
"""

from __future__ import annotations

import posixpath
from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import Any, NamedTuple

import msgspec

from proto.errors import InvalidError
from proto.text import did_you_mean, quoted, system_reason
from stack import keys, versions
from stack.dependencies import Mentions, checked_dependencies, mentions_of
from stack.document import ALIASED_MAX, Document, read_document, value_count
from stack.dotenv import read_dotenv
from stack.envfile import env_lines
from stack.merging import merged
from stack.mounts import absolute
from stack.reading import Reader, Spot, unknown_key
from stack.variables import ExpressionError, Variables, expand_all

Manifest = dict[str, Any]

_SECTIONS: Mapping[str, Reader] = {
    "networks": keys.NETWORK,
    "volumes": keys.VOLUME,
    "secrets": keys.SECRET,
    "configs": keys.CONFIG,
}
DOT_ENV = ".env"
"""The file of variables that is read by itself."""

INCLUDES_MAX = 100
EXTENDS_MAX = 50
"""How many services may extend one another in a row."""


class LoadSettings(msgspec.Struct, frozen=True, kw_only=True):
    """What compose files may refer to.

    Attributes:
        directory: the directory of the first file, to which relative paths refer.
        home: the user's home directory, for `~`.
        variables: what `$NAME` stands for.
        has_dotenv: whether `.env` beside an included file is read, as that beside the first one is.
        read: returns the text of a file, given its absolute path; raises `OSError`.
        profiles: the active profiles. Services that only have other profiles are omitted.
        expands: whether `$NAME` in the files stands for a variable.
        note_compose_file: is told the name and the text of each compose file that is read.
    """

    directory: str
    home: str
    variables: Variables
    read: Callable[[str], str]
    profiles: frozenset[str] = frozenset()
    expands: bool = True
    has_dotenv: bool = True
    note_compose_file: Callable[[str, str], None] = lambda _name, _text: None


class _Services(NamedTuple):
    """The services of a file; their keys have not been checked yet."""

    file: str
    raw: dict[str, Any]
    spot: Spot


class _Progress:
    """What has been read for a stack, by the loaders of all its directories together.

    Attributes:
        open: the paths of the files whose includes are being read.
        included_count: how many files were included.
        inherited: how many values services have inherited.
        mentions: where the files say which service depends on which.
    """

    def __init__(self) -> None:
        self.open: list[str] = []
        self.included_count = 0
        self.inherited = 0
        self.mentions: Mentions = {}


def load(files: Sequence[tuple[str, str]], settings: LoadSettings) -> Manifest:
    """Read the files of a stack, and combine them into one manifest.

    Args:
        files: the name and the text of each file; later files change earlier ones.
        settings: the directories, variables and profiles that the files refer to.

    Raises:
        InvalidError: a file is not valid. The message has the file, the line, the column and the
            path of the key, as far as they are known.
    """
    progress = _Progress()
    manifest = _Loader(settings, progress).files(files)
    services, disabled = _by_profiles(manifest["services"], settings.profiles)
    return {**manifest, "services": checked_dependencies(services, disabled, progress.mentions)}


def _by_profiles(
    services: dict[str, Any], profiles: frozenset[str]
) -> tuple[dict[str, Any], dict[str, Any]]:
    """Return the active services, and those that only have other profiles."""
    active: dict[str, Any] = {}
    disabled: dict[str, Any] = {}
    for name, service in services.items():
        is_active = not service.get("profiles") or profiles & {*service["profiles"]}
        (active if is_active else disabled)[name] = service
    return active, disabled


class _Loader:
    """Reads the files whose relative paths refer to one directory, and those that they name."""

    def __init__(self, settings: LoadSettings, progress: _Progress, parent: str = "") -> None:
        """Create the loader; `parent` is the directory of the whole stack, if it is another."""
        self._settings = settings
        self._progress = progress
        self._parent = parent
        # The services of files that others extend, with the loader for their paths.
        self._bases: dict[str, tuple[_Loader, _Services]] = {}

    def _inner(self, directory: str, variables: Variables) -> _Loader:
        """Return a loader for the files of another directory."""
        settings = msgspec.structs.replace(self._settings, directory=directory, variables=variables)
        return _Loader(settings, self._progress, self._parent or self._settings.directory)

    def files(self, files: Iterable[tuple[str, str]]) -> Manifest:
        """Return what files say together, given the name and the text of each."""
        manifest: Manifest | None = None
        for name, text in files:
            found = self.file(name, text)
            if manifest is not None and manifest["version"] != found["version"]:
                raise InvalidError(
                    f"{name} has version {found['version']}, but the files before it have "
                    f"{manifest['version']}: all files of a stack need the same version"
                )
            manifest = found if manifest is None else merged(manifest, found)
        assert manifest is not None, "there is one file at least"
        return manifest

    def file(self, name: str, text: str) -> Manifest:
        """Return the manifest of one file, including the files that it includes."""
        self._settings.note_compose_file(name, text)
        document = read_document(text, name)
        top = Spot(document.positions)
        if not isinstance(document.value, dict):
            raise top.wrong("must be a mapping with the key services")
        minor = versions.minor_of(document.value.get("version", ""), top.at("version"))
        versions.check_keys(document.positions, minor, top)
        value = self._expanded(document)
        found: Manifest = {"version": f"3.{minor}"}
        for key, content in value.items():
            if key in _SECTIONS:
                found[key] = keys.named_objects(_SECTIONS[key], is_any=key == "networks")(
                    content, top.at(key)
                )
            elif key.startswith("x-"):
                found[key] = content
            elif key not in {"version", "services", "include"}:
                raise top.at(key).wrong(unknown_key(key, (*_SECTIONS, "services", "version")))
        raw = keys.named_objects(keys.raw_service, is_any=False)(
            value.get("services", {}), top.at("services")
        )
        found["services"] = self._services(_Services(name, raw, top.at("services")))
        self._settle(found, top)
        for include, spot in keys.includes(value.get("include"), top.at("include")):
            included = self._included(include, spot)
            base = {key: item for key, item in included.items() if not key.startswith("x-")}
            extensions = {key: item for key, item in found.items() if key.startswith("x-")}
            found = merged(base, found) | extensions
        return found

    def _expanded(self, document: Document) -> dict[str, Any]:
        if not self._settings.expands:
            return dict(document.value)
        fixed = {key: item for key, item in document.value.items() if key == "version"}
        others = {key: item for key, item in document.value.items() if key != "version"}
        try:
            return {**fixed, **expand_all(others, self._settings.variables)}
        except ExpressionError as error:
            spot = Spot(document.positions, error.path)
            raise spot.wrong(f"cannot be expanded: {error.message}") from None

    def _included(self, include: dict[str, Any], spot: Spot) -> Manifest:
        """Return what an item of `include` stands for, with the paths of its own directory."""
        paths = [self._absolute(path) for path in include["path"]]
        directory = self._absolute(include.get("project_directory") or posixpath.dirname(paths[0]))
        loader = self._inner(directory, self._inner_variables(include, directory, spot))
        is_open = [path for path in paths if path in self._progress.open]
        if is_open:
            raise spot.wrong(f"includes {self._name_of(is_open[0])}, which includes this file")
        self._progress.included_count += len(paths)
        if self._progress.included_count > INCLUDES_MAX:
            raise spot.wrong(f"includes more than {INCLUDES_MAX} files, directly or through others")
        self._progress.open += paths
        found = loader.files((self._name_of(path), self._text(path, spot)) for path in paths)
        del self._progress.open[-len(paths) :]
        return found

    def _inner_variables(self, include: dict[str, Any], directory: str, spot: Spot) -> Variables:
        """Return the variables of included files: ours, and then those of their own files."""
        variables = self._settings.variables
        # A later file overrides an earlier one.
        for file in reversed(include.get("env_file", ())):
            path = self._absolute(file)
            text = self._text(path, spot)
            variables = variables.with_file(read_dotenv(text, variables, path))
        path = posixpath.join(directory, DOT_ENV)
        is_ours = directory == self._settings.directory
        if self._settings.has_dotenv and not is_ours and "env_file" not in include:
            try:
                text = self._settings.read(path)
            except FileNotFoundError:
                return variables
            except OSError as error:
                raise spot.wrong(f"needs the file {path}: {system_reason(error)}") from None
            variables = variables.with_file(read_dotenv(text, variables, path))
        return variables

    def _absolute(self, path: str) -> str:
        return absolute(path, self._settings.directory, self._settings.home)

    def _name_of(self, path: str) -> str:
        """Return the path of a file for messages, relative to the directory of the stack."""
        return posixpath.relpath(path, self._parent or self._settings.directory)

    def _text(self, path: str, spot: Spot) -> str:
        try:
            return self._settings.read(path)
        except OSError as error:
            raise spot.wrong(f"refers to the file {path}: {system_reason(error)}") from None

    # --- services ---

    def _services(self, services: _Services) -> dict[str, Any]:
        found = {
            name: self._service(self.extended(services, name), services.spot.at(name))
            for name in services.raw
        }
        for name, service in services.raw.items():
            here = services.spot.at(name).at("depends_on")
            self._progress.mentions |= mentions_of(name, service.get("depends_on"), here)
        return found

    def extended(
        self, services: _Services, name: str, chain: tuple[tuple[str, str], ...] = ()
    ) -> dict[str, Any]:
        """Return a service with what it inherits from the one that it extends."""
        spot = services.spot.at(name)
        raw = {key: item for key, item in services.raw[name].items() if key != "extends"}
        own = self._with_paths(keys.SERVICE(raw, spot))
        base = services.raw[name].get("extends")
        if base is None:
            return own
        here = spot.at("extends")
        wanted = keys.extends(base, here)
        loader, others = self, services
        if "file" in wanted:
            loader, others = self._base(wanted["file"], here)
        link = (others.file, wanted["service"])
        if link in chain:
            raise here.wrong("extends a service that extends this one")
        if len(chain) >= EXTENDS_MAX:
            raise here.wrong(f"is part of an extends chain of more than {EXTENDS_MAX} services")
        if wanted["service"] not in others.raw:
            near = did_you_mean(wanted["service"], others.raw)
            raise here.wrong(
                f"refers to the service {wanted['service']}, which does not exist{near}"
            )
        inherited = loader.extended(others, wanted["service"], (*chain, link))
        self._progress.inherited += value_count(inherited)
        if self._progress.inherited > ALIASED_MAX:
            raise here.wrong(f"makes services inherit more than {ALIASED_MAX} values")
        inherited = {key: item for key, item in inherited.items() if key != "depends_on"}
        result: dict[str, Any] = merged({"services": {"": inherited}}, {"services": {"": own}})
        extended: dict[str, Any] = result["services"][""]
        return extended

    def _base(self, file: str, spot: Spot) -> tuple[_Loader, _Services]:
        """Return the services of a file that a service extends, which is read once."""
        path = self._absolute(file)
        if path not in self._bases:
            name = self._name_of(path)
            text = self._text(path, spot)
            self._settings.note_compose_file(name, text)
            document = read_document(text, name)
            top = Spot(document.positions)
            if not isinstance(document.value, dict):
                raise top.wrong("must be a mapping with the key services")
            raw = keys.named_objects(keys.raw_service, is_any=False)(
                self._expanded(document).get("services", {}), top.at("services")
            )
            loader = self._inner(posixpath.dirname(path), self._settings.variables)
            self._bases[path] = loader, _Services(name, raw, top.at("services"))
        return self._bases[path]

    def _with_paths(self, service: dict[str, Any]) -> dict[str, Any]:
        """Return a service whose paths do not depend on the directory of its file.

        Those of the stack's own files stay as they are written, as in Docker's client.
        """
        if self._parent:
            for file in service.get("env_file", ()):
                file["path"] = self._absolute(file.get("path", ""))
            for volume in service.get("volumes", ()):
                if volume.get("type") == "bind" and volume.get("source"):
                    volume["source"] = self._absolute(volume["source"])
        return service

    def _service(self, service: dict[str, Any], spot: Spot) -> dict[str, Any]:
        """Resolve paths of a service, and read its files of environment variables."""
        try:
            environment = self._environment(service, spot)
        except ExpressionError as error:
            raise spot.at("environment").wrong(f"cannot be read: {error.message}") from None
        if environment:
            service["environment"] = environment
        for i, volume in enumerate(service.get("volumes", ())):
            if volume.get("type") == "bind":
                source = volume.get("source")
                if not source:
                    raise spot.at("volumes").at(i).wrong("is a bind mount without a source")
                volume["source"] = self._absolute(source)
        return service

    def _environment(self, service: dict[str, Any], spot: Spot) -> dict[str, str | None]:
        """Return a service's environment variables; its own override those from its files."""
        variables = self._settings.variables
        found: dict[str, str | None] = {}
        for i, file in enumerate(service.get("env_file", ())):
            path = self._absolute(file.get("path", ""))
            here = spot.at("env_file").at(i)
            try:
                text = self._text(path, here)
            except InvalidError:
                if file.get("required") == "no":
                    continue
                raise
            variables.add(len(text))
            lines = env_lines(text.removeprefix("\ufeff"), variables, path)
            found |= dict(line.split("=", 1) for line in lines)
        for name, value in service.get("environment", {}).items():
            found[name] = value or variables.get(name, value)
        return found

    # --- networks, volumes, secrets and configs ---

    def _settle(self, found: Manifest, top: Spot) -> None:
        """Set the names of external objects, and the absolute paths of files."""
        for section in _SECTIONS:
            for name, item in found.get(section, {}).items():
                spot = top.at(section).at(name)
                external = item.get("external")
                if external:
                    self._check_external(section, item, spot)
                    if isinstance(external, dict):
                        if item.get("name"):
                            raise spot.wrong(
                                "has different names in name and external: remove one of them"
                            )
                        item["name"] = external["name"]
                    item["external"] = True
                    item.setdefault("name", name)
                elif section in {"secrets", "configs"}:
                    self._settle_file(item, spot)

    def _check_external(self, section: str, item: dict[str, Any], spot: Spot) -> None:
        excluded = {"networks": ()}.get(section, ("driver", "driver_opts", "labels"))
        for key in excluded:
            if key in item and section == "volumes":
                raise spot.wrong(f'has "external" and "{key}", which are mutually exclusive')

    def _settle_file(self, item: dict[str, Any], spot: Spot) -> None:
        sources = [key for key in ("file", "content", "environment", "driver") if key in item]
        if len(sources) > 1:
            raise spot.wrong(f"has {' and '.join(sources)}, which are mutually exclusive")
        if "environment" in item and self._settings.variables.get(item["environment"]) is None:
            raise spot.wrong(f"uses the variable {quoted(item['environment'])}, which is not set")
        if not sources or sources == ["file"]:
            path = item.get("file", "")
            item["file"] = posixpath.normpath(posixpath.join(self._settings.directory, path))
