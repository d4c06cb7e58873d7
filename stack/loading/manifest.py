"""Combines compose files into one manifest, in which every value has its long form. Pure.

The caller provides the function that reads files, and the environment variables.
"""

from __future__ import annotations

import posixpath
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from functools import partial
from typing import Any, NamedTuple

import msgspec

from proto.errors import InvalidError
from proto.text import did_you_mean, system_reason
from stack.compose.differences import note_differences
from stack.compose.finishing import finish_manifest, imply_dependencies, prefer_build
from stack.compose.merging import merge_files
from stack.compose.projectname import PROJECT_NAME, find_project_name
from stack.compose_mode import MOUNT_CHOICES, PROJECT_MOUNT
from stack.document import read_document, value_count
from stack.loading.definitions import Definitions
from stack.loading.filenames import DOT_ENV
from stack.loading.generated import GENERATE, read_section
from stack.loading.merging import merged
from stack.loading.profiles import check_profiles, read_compose_profiles, split_by_profiles
from stack.loading.servicefiles import labels_in, read_compose_variables, variables_in
from stack.report import LimitError, LoadError, Report
from stack.schema import keys, versions
from stack.schema.buildkey import is_built, with_absolute_paths
from stack.schema.containerkeys import refusals, with_equivalents
from stack.schema.dependencies import Mentions, checked_dependencies, mentions_of
from stack.schema.mounts import absolute, is_relative
from stack.schema.overrides import Effect, Override, Overrides, losses, service_losses, take_back
from stack.schema.restrictions import list_opened_networks, list_restrictions
from stack.schema.used_names import used_names
from stack.schema.values import Reader, Spot, anything, fields, mapping, text, unknown_key
from stack.variables.dotenv import OptionalDotenv, read_dotenv
from stack.variables.interpolation import (
    ExpressionError,
    SecretVariableError,
    Variables,
    expand_all,
)
from stack.variables.secret_references import bind_references
from stack.variables.stored import complete_dotenv, read_stand_in

Manifest = dict[str, Any]

_SECTIONS: Mapping[str, Reader] = {
    "networks": keys.NETWORK,
    "volumes": keys.VOLUME,
    "secrets": keys.SECRET,
    "configs": keys.CONFIG,
}
_TOP: Mapping[str, Reader] = {
    "version": versions.minor_of,
    "name": text,
    "include": keys.includes,
    "services": keys.named_objects(keys.raw_service, is_any=False),
    "models": anything,
    **{key: keys.named_objects(read, is_any=key == "networks") for key, read in _SECTIONS.items()},
}
_MERGED = frozenset({"services", *_SECTIONS})
_NO_EFFECT = "is empty, so the earlier value stays: use !reset to remove it"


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
        services: the services whose profiles are active too.
        expands: whether `$NAME` in the files stands for a variable.
        note_compose_file: is told the name and the text of each compose file that is read.
        warn: is told each warning.
        partial_dotenvs: the paths of each `.env` that only has changes to the stack's variables.
        builds_all: whether services with `build` are built even if they have an image.
        secret_values: those of the secret variables, for build secrets; only the leader has them.
        is_compose: whether the files mean what they do for Docker Compose, not for `docker stack`.
        stack: the stack's name if it is known, for Compose's variable `COMPOSE_PROJECT_NAME`.
    """

    directory: str
    home: str
    variables: Variables
    read: Callable[[str], str]
    profiles: frozenset[str] = frozenset()
    services: frozenset[str] = frozenset()
    expands: bool = True
    has_dotenv: bool = True
    note_compose_file: Callable[[str, str], None] = lambda _name, _text: None
    warn: Callable[[str], None] = lambda _message: None
    partial_dotenvs: Collection[str] = ()
    builds_all: bool = False
    secret_values: Mapping[str, str] = {}
    is_compose: bool = False
    stack: str = ""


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
        report: the errors, the warnings and the size.
        from_env_files: by service, the names of the variables that its `env_file` has set.
        mentions: where the files say which service depends on which.
        spots: where each service is defined last.
        loaders: the loader of the file that defines each service first.
    """

    def __init__(self, *, is_compose: bool) -> None:
        self.open: list[str] = []
        self.included_count = 0
        self.report = Report(is_compose=is_compose)
        self.loaders: dict[str, _Loader] = {}
        self.from_env_files: dict[str, set[str]] = {}
        self.mentions: Mentions = {}
        self.spots: dict[str, Spot] = {}


def load(files: Sequence[tuple[str, str]], settings: LoadSettings) -> Manifest:
    """Read the files of a stack, and combine them into one manifest.

    Args:
        files: the name and the text of each file; later files change earlier ones.
        settings: the directories, variables and profiles that the files refer to.

    Raises:
        LoadError: files are not valid. Each error has the file, the line, the column and the path
            of the key, as far as they are known.
    """
    progress = _Progress(is_compose=settings.is_compose)
    report = progress.report
    try:
        if settings.is_compose:
            settings = _apply_compose_variables(files, settings)
        manifest = _Loader(settings, progress).files(files)
        named = (manifest["services"].get(name, {}) for name in settings.services)
        profiles = settings.profiles.union(*(row.get("profiles", ()) for row in named))
        services, disabled = split_by_profiles(manifest["services"], profiles)
        check_profiles(manifest["services"], settings.profiles, settings.variables, report)
        for name, service in services.items() if settings.is_compose else ():
            progress.loaders[name].complete_service(name, service)
        services = checked_dependencies(services, disabled, progress.mentions)
        for name, service in services.items():
            if is_built(service, everything=settings.builds_all):
                _check_build(service["build"], progress.spots[name].at("build"))
        manifest["services"] = {
            name: _finished(name, service, progress) for name, service in services.items()
        }
        _apply_meaning(manifest, settings, progress)
        _count_definitions(manifest, progress)
        bind_references(manifest, partial(_refuse_reference, progress))
    except InvalidError as error:
        raise LoadError([*report.problems, error.message]) from None
    if unset := settings.variables.unset:
        report.warn(
            f"these variables are not set, and count as empty: {', '.join(sorted(unset))}; for a "
            "literal dollar sign use $$"
        )
    for warning in report.lines():
        settings.warn(warning)
    if report.problems:
        raise LoadError(list(report.problems), manifest)
    return manifest


def _refuse_reference(progress: _Progress, service: str, key: str, variable: str) -> None:
    spot = progress.spots[service].at(key)
    spot.fail(spot.wrong(f"cannot be expanded: {SecretVariableError(variable).message}"))


def _apply_compose_variables(
    files: Sequence[tuple[str, str]], settings: LoadSettings
) -> LoadSettings:
    variables = settings.variables
    profiles = settings.profiles or read_compose_profiles(variables)
    name = settings.stack or find_project_name(files, variables, settings.directory)
    variables = variables.with_value(PROJECT_NAME, name)
    return msgspec.structs.replace(settings, variables=variables, profiles=profiles)


def _apply_meaning(manifest: Manifest, settings: LoadSettings, progress: _Progress) -> None:
    if settings.is_compose:
        finish_manifest(manifest, progress.spots, progress.report)
        settings.variables.found.discard(PROJECT_NAME)  # Nobody has to supply it.
    else:
        note_differences(manifest["services"], progress.report)


def _check_build(build: Any, spot: Spot) -> None:
    try:
        keys.BUILD(build, spot)
    except InvalidError as error:
        spot.fail(error)


def _finished(name: str, service: dict[str, Any], progress: _Progress) -> dict[str, Any]:
    """Check a service after all files are merged, and give it the keys that a cluster knows."""
    spot = progress.spots[name]
    for key, reason in refusals(service):
        if key != "volumes_from" or not spot.is_compose:
            spot.fail(spot.at(key).wrong(reason))
    for key, reason in list_restrictions(service, is_compose=spot.is_compose):
        spot.fail(spot.at(key).wrong(reason))
    return with_equivalents(
        service, spot, lambda line: progress.report.warn(f"service {name}: {line}")
    )


def _count_definitions(manifest: Manifest, progress: _Progress) -> None:
    """Count a volume or another object once more for each use, since specs repeat its settings."""
    sizes = {
        (section, name): value_count(item if section == "volumes" else item.get("name")) - 1
        for section in _SECTIONS
        for name, item in manifest.get(section, {}).items()
    }
    for name, service in manifest["services"].items():
        progress.spots[name].add_values(sum(sizes.get(use, 0) for use in used_names(service)))


class _Loader:
    """Reads the files whose relative paths refer to one directory, and those that they name."""

    def __init__(self, settings: LoadSettings, progress: _Progress, parent: str = "") -> None:
        """Create the loader; `parent` is the directory of the whole stack, if it is another."""
        self._settings = settings
        self._progress = progress
        self._parent = parent
        self._merge = merge_files if settings.is_compose else merged
        # The services of files that others extend, with the loader for their paths.
        self._bases: dict[str, tuple[_Loader, _Services]] = {}

    def _inner(self, directory: str, variables: Variables) -> _Loader:
        """Return a loader for the files of another directory."""
        settings = msgspec.structs.replace(self._settings, directory=directory, variables=variables)
        return _Loader(settings, self._progress, self._parent or self._settings.directory)

    def files(self, files: Iterable[tuple[str, str]]) -> Manifest:
        """Return what files say together, given the name and the text of each."""
        manifest: Manifest | None = None
        for name, content in files:
            found, overrides = self._file(name, content)
            if manifest is not None:
                newest = max(manifest["version"], found["version"], key=lambda v: int(v[2:]))
                found = self._merged(manifest, found, name, overrides) | {"version": newest}
            manifest = found
        assert manifest is not None, "there is one file at least"
        return manifest

    def _merged(
        self, earlier: Manifest, later: Manifest, name: str, overrides: Overrides
    ) -> Manifest:
        """Merge a file into the earlier ones, and warn where the effect may be unexpected."""
        progress = self._progress
        listed = [override for group in overrides.values() for override in group]
        for path in take_back(earlier, listed, lambda key: progress.from_env_files.get(key, ())):
            progress.report.warn(f"{name}: {'.'.join(map(str, path))} {_NO_EFFECT}")
        for network in () if self._settings.is_compose else list_opened_networks(earlier, later):
            problem = f"networks.{network} is replaced as a whole, without internal: repeat it"
            progress.report.add(InvalidError(f"{name}: {problem}"))
        for loss in losses(earlier, later):
            progress.report.note_difference(f"{name}: {loss}")
        return self._merge(earlier, later) | self._merge_mount_choices(earlier, later)

    def _merge_mount_choices(self, earlier: Manifest, later: Manifest) -> Manifest:
        if not self._settings.is_compose:
            return {}
        choices = earlier.get(MOUNT_CHOICES, {}) | later.get(MOUNT_CHOICES, {})
        return {MOUNT_CHOICES: choices} if choices else {}

    def _read_mount_choices(self, value: Any, spot: Spot) -> dict[str, str]:
        """Read `x-mounts`; the paths of an included file become relative to the stack."""
        choices: dict[str, str] = mapping(text)(value or {}, spot)
        if not self._parent:
            return choices
        return {f"./{self._name_of(self._absolute(path))}": kind for path, kind in choices.items()}

    def _document(self, name: str, content: str) -> tuple[dict[str, Any], Spot]:
        """Return the value of a file with its variables expanded, and its spot."""
        self._settings.note_compose_file(name, content)
        document = read_document(content, name, self._progress.report)
        top = Spot(document.positions, (), self._progress.report, {})
        if not isinstance(document.value, dict):
            raise top.wrong("must be a mapping with the key services")
        for path in document.replaced:
            top._replace(path=path).override(Effect.REMOVES)
        if not self._settings.expands:
            return document.value, top

        def fail(error: ExpressionError) -> None:
            wrong = top._replace(path=error.path).wrong(f"cannot be expanded: {error.message}")
            top.fail(LimitError(wrong.message) if isinstance(error, LimitError) else wrong)

        fixed = {key: item for key, item in document.value.items() if key == "version"}
        others = {key: item for key, item in document.value.items() if key != "version"}
        return fixed | expand_all(others, self._settings.variables, fail), top

    def _file(self, name: str, content: str) -> tuple[Manifest, Overrides]:
        """Return the manifest of one file, including the files that it includes."""
        value, top = self._document(name, content)
        assert top.overrides is not None
        found: Manifest = {key: item for key, item in value.items() if key.startswith("x-")}
        for key in value.keys() - found.keys() - _TOP.keys():
            top.fail(top.at(key).wrong(unknown_key(key, _TOP)))
        found |= fields(_TOP)({key: item for key, item in value.items() if key in _TOP}, top)
        if self._settings.is_compose and MOUNT_CHOICES in found:
            read = fields({MOUNT_CHOICES: self._read_mount_choices})
            found |= read({MOUNT_CHOICES: found.pop(MOUNT_CHOICES)}, top)
        if GENERATE in found and self._parent:
            top.fail(top.at(GENERATE).wrong("must be in the main file, not in an included one"))
        elif GENERATE in found:
            fields({GENERATE: read_section})({GENERATE: found[GENERATE]}, top)
        minor = found.pop("version", versions.LATEST)
        if minor < versions.LATEST:
            minor = max(minor, versions.minor_needed(top.positions))
        includes = found.pop("include", ())
        raw = _Services(name, found.get("services", {}), top.at("services"))
        found |= {"version": f"3.{minor}", "services": self._services(raw)}
        if found.pop("models", None):
            top.ignore("models", "stacks do not run models")
        settings = self._settings
        Definitions(settings.directory, settings.home, settings.variables).settle(found, top)
        included: Manifest = {"services": {}}
        for include, spot in includes:
            try:
                more = self._included(include, spot)
            except InvalidError as error:
                spot.fail(error)
                continue
            # What an earlier item of the list says wins.
            choices = self._merge_mount_choices(more, included)
            included = (
                self._merge({key: more[key] for key in more if key in _MERGED}, included) | choices
            )
        if includes:
            extensions = {key: item for key, item in found.items() if key.startswith("x-")}
            found = extensions | self._merged(included, found, name, top.overrides)
        return found, top.overrides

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
            reason = f"includes more than {INCLUDES_MAX} files, directly or through others"
            raise LimitError(spot.wrong(reason).message)
        self._progress.open += paths
        try:
            return loader.files((self._name_of(path), self._text(path, spot)) for path in paths)
        finally:
            del self._progress.open[-len(paths) :]

    def _inner_variables(self, include: dict[str, Any], directory: str, spot: Spot) -> Variables:
        """Return the variables of included files: ours, and then those of their own files."""
        variables = self._settings.variables
        # A later file overrides an earlier one.
        for file in reversed(include.get("env_file", ())):
            path = self._absolute(file)
            variables = variables.with_file(read_dotenv(self._text(path, spot), variables, path))
        path = posixpath.join(directory, DOT_ENV)
        is_ours = directory == self._settings.directory
        if self._settings.has_dotenv and not is_ours and "env_file" not in include:
            read, warn = partial(self._settings.read, path), self._progress.report.warn
            variables = variables.with_file(OptionalDotenv(read, variables, path, warn))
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
        found: dict[str, Any] = {}
        for name, service in services.raw.items():
            spot = self._progress.spots[name] = services.spot.at(name)
            self._progress.loaders.setdefault(name, self)
            try:
                found[name] = self._service(name, self.extended(services, name), spot)
            except InvalidError as error:
                spot.fail(error)
                found[name] = {}
            mentions = mentions_of(name, service.get("depends_on"), spot.at("depends_on"))
            self._progress.mentions |= mentions
        return found

    def extended(
        self, services: _Services, name: str, chain: tuple[tuple[str, str], ...] = ()
    ) -> dict[str, Any]:
        """Return a service with what it inherits from the one that it extends."""
        spot = services.spot.at(name)
        raw = {key: item for key, item in services.raw[name].items() if key != "extends"}
        own = self._with_paths(keys.SERVICE(raw, spot), spot)
        base = services.raw[name].get("extends")
        if self._parent and "build" in own:
            own["build"] = with_absolute_paths(own["build"], self._absolute, is_whole=base is None)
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
            reason = f"is part of an extends chain of more than {EXTENDS_MAX} services"
            raise LimitError(here.wrong(reason).message)
        if wanted["service"] not in others.raw:
            near = did_you_mean(wanted["service"], others.raw)
            raise here.wrong(
                f"refers to the service {wanted['service']}, which does not exist{near}"
            )
        inherited = loader.extended(others, wanted["service"], (*chain, link))
        here.add_values(value_count(inherited))
        dropped = {} if spot.is_compose else inherited.pop("depends_on", {})
        if dropped.keys() - own.get("depends_on", {}).keys():
            here.note_difference("extends does not inherit depends_on")
        written = others.raw[wanted["service"]].get("depends_on") if spot.is_compose else None
        self._progress.mentions |= mentions_of(name, written, here)
        base_manifest = {"services": {name: inherited}}
        overrides: list[Override] = (spot.overrides or {}).get(spot.path, [])
        inner = [override for override in overrides if override.path != spot.path]
        for path in take_back(base_manifest, inner, lambda _name: ()):
            spot._replace(path=path).warn(_NO_EFFECT)
        for loss in service_losses(inherited, own):
            here.note_difference(f"with extends, {loss}")
        result: dict[str, Any] = self._merge({"services": {"": inherited}}, {"services": {"": own}})
        extended: dict[str, Any] = result["services"][""]
        return extended

    def _base(self, file: str, spot: Spot) -> tuple[_Loader, _Services]:
        """Return the services of a file that a service extends, which is read once."""
        path = self._absolute(file)
        if path not in self._bases:
            name = self._name_of(path)
            value, top = self._document(name, self._text(path, spot))
            raw = _TOP["services"](value.get("services", {}), top.at("services"))
            loader = self._inner(posixpath.dirname(path), self._settings.variables)
            self._bases[path] = loader, _Services(name, raw, top.at("services"))
        return self._bases[path]

    def _with_paths(self, service: dict[str, Any], spot: Spot) -> dict[str, Any]:
        """Return a service whose paths do not depend on the directory of its file.

        Those of the stack's own files stay as they are written, as in Docker's client.
        """
        if self._parent:
            for file in service.get("env_file", ()):
                file["path"] = self._absolute(file.get("path", ""))
            if "label_file" in service:
                service["label_file"] = list(map(self._absolute, service["label_file"]))
            for volume in service.get("volumes", ()):
                if volume.get("type") == "bind" and volume.get("source"):
                    self._resolve_bind(volume, spot)
        return service

    def _resolve_bind(self, volume: dict[str, Any], spot: Spot) -> None:
        if is_relative(volume["source"]):
            volume["type"] = PROJECT_MOUNT if spot.is_compose else "bind"
            spot.note_difference("a relative mount is not uploaded, and must exist on each node")
        volume["source"] = self._absolute(volume["source"])

    def complete_service(self, name: str, service: dict[str, Any]) -> None:
        """Do what Docker Compose does for an active service after all files are merged."""
        spot = self._progress.spots[name]
        try:
            self._read_service_files(name, service, spot)
        except InvalidError as error:
            spot.fail(error)
        imply_dependencies(name, service, spot, self._progress.mentions)
        prefer_build(service, self._exists)

    def _exists(self, path: str) -> bool:
        try:
            self._settings.read(self._absolute(path))
        except (OSError, InvalidError) as error:
            return not isinstance(error, FileNotFoundError)  # A build reports any other error.
        return True

    def _read_service_files(self, name: str, service: dict[str, Any], spot: Spot) -> None:
        try:
            environment = self._environment(name, service, spot)
        except ExpressionError as error:
            wrong = spot.at("environment").wrong(f"cannot be read: {error.message}")
            raise LimitError(wrong.message) if isinstance(error, LimitError) else wrong from None
        if environment:
            service["environment"] = environment
        for file in reversed(service.pop("label_file", ())):
            path, here = self._absolute(file), spot.at("label_file")
            labels = labels_in(self._text(path, here), path, self._settings.variables, here)
            service["labels"] = labels | service.get("labels", {})

    def _service(self, name: str, service: dict[str, Any], spot: Spot) -> dict[str, Any]:
        """Resolve paths of a service, and read its files of environment variables and labels."""
        if not spot.is_compose:
            self._read_service_files(name, service, spot)
        for i, volume in enumerate(service.get("volumes", ())):
            if volume.get("type") == "bind":
                source = volume.get("source")
                if not source:
                    raise spot.at("volumes").at(i).wrong("is a bind mount without a source")
                self._resolve_bind(volume, spot)
        return service

    def _environment(self, name: str, service: dict[str, Any], spot: Spot) -> dict[str, str | None]:
        """Return a service's environment variables; its own override those from its files."""
        variables = self._settings.variables.with_references()
        found: dict[str, str | None] = {}
        for i, file in enumerate(service.get("env_file", ())):
            path = self._absolute(file.get("path", ""))
            here = spot.at("env_file").at(i)
            try:
                content = self._settings.read(path)
            except OSError as error:
                found |= self._replace_env_file(file, path, error, here)
                continue
            is_raw = file.get("format") == "raw"
            if spot.is_compose and not is_raw:
                earlier = {k: v for k, v in (found | service.get("environment", {})).items() if v}
                read = read_compose_variables(
                    content, self._name_of(path), variables, here, earlier
                )
            else:
                read = variables_in(content, self._name_of(path), variables, here, is_raw=is_raw)
            is_partial = path in self._settings.partial_dotenvs
            found |= complete_dotenv(read, variables) if is_partial else read
        own = service.get("environment", {})
        known = self._progress.from_env_files
        known[name] = (known.get(name, set()) | found.keys()) - own.keys()
        for key, value in own.items():
            is_given = value or (spot.is_compose and value is not None)
            found[key] = value if is_given else variables.get(key, value)
            if value == "" and found[key]:
                spot.note_difference(f"the empty {key} takes its value from the shell or .env")
        return found

    def _replace_env_file(
        self, file: dict[str, Any], path: str, error: OSError, spot: Spot
    ) -> dict[str, str]:
        """Return the stack's variables for its missing `.env`; report any other unreadable file."""
        is_missing = isinstance(error, FileNotFoundError)
        is_own = is_missing and self._name_of(path) == DOT_ENV
        if is_own and (found := read_stand_in(self._settings.variables)):
            spot.add_values(len(found))
            spot.warn("does not exist, so the service gets all of the stack's variables")
            return found
        if file.get("required") != "no" or not is_missing:
            how = "which stand in for it" if is_own else "and list their names under environment"
            advice = f"; add it, or set the stack's variables, {how}" if is_missing else ""
            spot.fail(spot.wrong(f"refers to the file {path}: {system_reason(error)}{advice}"))
        return {}
