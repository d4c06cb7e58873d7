"""The commands of `swarm context`: other clusters, by names that Docker's client knows as well."""

from __future__ import annotations

import sys
from pathlib import Path
from typing import Any

from cli.commands import common
from cli.connection import contexts, dockerconfig
from cli.connection.choice import chosen_context, host_in_environment
from cli.connection.contexts import DOCKER, TLS_FILES, StoredContext
from cli.connection.endpoint import DEFAULT_CONTEXT, DEFAULT_HOST
from cli.errors import CommandError
from cli.files.contentfile import CONTENT_BYTES_MAX, STDIN, read_content
from cli.files.privatefile import write_private
from cli.parsing.flags import Flag, Flags, boolean
from cli.parsing.values import csv_pairs
from cli.program import Console, Spec
from proto.errors import InvalidError, SwarmError
from proto.parsing.address import join_port, split_port

_KEYS = ("ca", "cert", "from", "host", "key", "skip-tls-verify")
_IN_MEMORY = "<IN MEMORY>"


def _docker(text: str) -> dict[str, str]:
    """Read the value of --docker, `host=tcp://…,ca=…,cert=…,key=…`."""
    found = dict(csv_pairs(text))
    for key in found:
        if key not in _KEYS:
            raise InvalidError(f"unrecognized config key: {key}")
    return found


def _host(text: str) -> str:
    """Read the value of --host; an address without a protocol is that of a manager."""
    if "://" in text:
        return text
    return f"tcp://{join_port(*split_port(text, 'host'))}"


def read_file(path: Path, bytes_max: int = CONTENT_BYTES_MAX) -> bytes:
    """Read a file that the user has named; raises `CommandError`."""
    try:
        return read_content(str(path), bytes_max)
    except OSError as error:
        raise CommandError(f"cannot read {path}: {error.strerror}") from error


def _certificates(paths: dict[str, Path]) -> dict[str, bytes]:
    """Read the certificates and the key of a context.

    Raises:
        CommandError: a file cannot be read, is damaged, or the key is not that of the certificate.
    """
    import ssl  # noqa: PLC0415 -- only for new certificates

    found = {name: read_file(path) for name, path in paths.items()}
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    roots, certificate, key = (paths.get(name) for name in TLS_FILES)
    try:
        if roots is not None:
            context.load_verify_locations(roots)
        if certificate is not None or key is not None:
            context.load_cert_chain(certificate or "", key)
    except OSError as error:
        files = ", ".join(map(str, paths.values()))
        raise CommandError(f"{files} are not a valid certificate and key pair: {error}") from error
    return found


def _by_docker_flag(name: str, given: dict[str, str]) -> StoredContext:
    """Return a context with the endpoint that --docker describes."""
    if "from" in given:
        return _copy(name, given["from"], with_description=False)
    paths = {
        file: Path(given[key])
        for key, file in zip(("ca", "cert", "key"), TLS_FILES, strict=True)
        if given.get(key)
    }
    skips = boolean(given.get("skip-tls-verify") or "false")
    if not given.get("host"):
        raise CommandError("the context needs an address, such as host=tcp://manager:2377")
    return contexts.made(name, given["host"], _certificates(paths), is_verified=not skips)


def _with_own_flags(old: StoredContext, flags: Flags) -> StoredContext:
    """Return a context with the address of --host and the certificates of --cert-path."""
    host, files = flags.text("host") or old.host, old.tls.get(DOCKER, {})
    if not host:
        raise CommandError("the context needs an address: --host tcp://manager:2377")
    folder = flags.text("cert-path")
    if folder:
        files = _certificates({file: Path(folder) / file for file in TLS_FILES})
    return contexts.made(old.name, host, files, is_verified=not old.docker.get("SkipTLSVerify"))


def _copy(name: str, source: str, *, with_description: bool = True) -> StoredContext:
    if source == DEFAULT_CONTEXT:
        return contexts.made(name, host_in_environment() or DEFAULT_HOST, {})
    old = contexts.read(source)
    metadata = old.meta.get("Metadata", {}) if with_description else {}
    return StoredContext(name, {**old.meta, "Name": name, "Metadata": metadata}, old.tls)


def _described(context: StoredContext, flags: Flags) -> StoredContext:
    if "description" not in flags:
        return context
    metadata = {**context.meta.get("Metadata", {}), "Description": flags.text("description")}
    if not metadata["Description"]:
        del metadata["Description"]
    return context._replace(meta={**context.meta, "Metadata": metadata})


def _refuse_existing(name: str) -> None:
    contexts.check_name(name)
    if contexts.exists(name):
        raise CommandError(f'context "{name}" already exists')


def _create(console: Console, flags: Flags, arguments: list[str]) -> None:
    (name,) = arguments
    _refuse_existing(name)
    own = flags.has_any("host", "cert-path")
    if sum((own, "docker" in flags, "from" in flags)) > 1:
        raise CommandError("specify only one of --docker, --from, or --host with --cert-path")
    if "docker" in flags:
        made = _by_docker_flag(name, flags["docker"])
    elif own:
        made = _with_own_flags(StoredContext(name, {}, {}), flags)
    else:
        made = _copy(name, flags.text("from") or DEFAULT_CONTEXT)
    contexts.write(_described(made, flags))
    console.line(name)
    console.warn(f'Successfully created context "{name}"')


def _update(console: Console, flags: Flags, arguments: list[str]) -> None:
    (name,) = arguments
    contexts.check_name(name)
    old = contexts.read(name)
    new = old
    if "docker" in flags:
        new = _by_docker_flag(name, flags["docker"])
    if flags.has_any("host", "cert-path"):
        new = _with_own_flags(new, flags)
    endpoints = {**old.meta.get("Endpoints", {}), DOCKER: new.docker}
    others = {endpoint: files for endpoint, files in old.tls.items() if endpoint != DOCKER}
    changed = StoredContext(name, {**old.meta, "Endpoints": endpoints}, {**others, **new.tls})
    contexts.write(_described(changed, flags))
    console.line(name)
    console.warn(f'Successfully updated context "{name}"')


def _current(console: Console) -> str:
    return chosen_context(console.host, console.context, console.warn)


def _warn_of_environment(console: Console, context: str) -> None:
    if host_in_environment():
        console.warn(
            "Warning: the environment variable SWARM_HOST or DOCKER_HOST overrides the active "
            f"context. To use {context}, either set the global --context flag, or unset it."
        )


def _use(console: Console, _flags: Flags, arguments: list[str]) -> None:
    (name,) = arguments
    if name != DEFAULT_CONTEXT:
        contexts.read(name)

    def choose(configuration: dict[str, Any]) -> None:
        configuration.pop("currentContext", None)
        if name != DEFAULT_CONTEXT:
            configuration["currentContext"] = name

    dockerconfig.change(choose)
    console.line(name)
    console.warn(f'Current context is now "{name}"')
    if name != DEFAULT_CONTEXT:
        _warn_of_environment(console, f'"{name}"')


def _show(console: Console, _flags: Flags, _arguments: list[str]) -> None:
    console.line(_current(console))


def _list(console: Console, flags: Flags, _arguments: list[str]) -> None:
    from cli.formats.context import DEFAULT_DESCRIPTION, VIEW, context_row  # noqa: PLC0415
    from cli.output.views import render  # noqa: PLC0415 -- only here

    current = _current(console)
    names = sorted({*contexts.names(), DEFAULT_CONTEXT, current})
    if flags.is_on("quiet"):
        console.write("".join(f"{name}\n" for name in names))
        return
    rows = []
    for name in names:
        is_current = name == current
        if name == DEFAULT_CONTEXT:
            host = console.host or host_in_environment() or DEFAULT_HOST
            rows.append(context_row(name, host, DEFAULT_DESCRIPTION, is_current=is_current))
            continue
        try:
            found = contexts.read(name)
        except CommandError as error:
            rows.append(context_row(name, "", is_current=is_current, error=error.message))
        else:
            shown = (found.name, found.host, found.description)
            rows.append(context_row(*shown, is_current=is_current))
    console.write(render(VIEW, rows, flags.text("format")))
    _warn_of_environment(console, "a context")


def _inspected(name: str) -> dict[str, Any]:
    """Return what `inspect` shows of a context: neither certificates nor keys."""
    if name == DEFAULT_CONTEXT:
        context = contexts.made(name, host_in_environment() or DEFAULT_HOST, {})
        places = [_IN_MEMORY, _IN_MEMORY]
    else:
        context = contexts.read(name)
        places = [str(contexts.meta_folder(name)), str(contexts.tls_folder(name))]
    return {
        "Name": name,
        "Metadata": context.meta.get("Metadata", {}),
        "Endpoints": context.meta.get("Endpoints", {}),
        "TLSMaterial": {endpoint: list(files) for endpoint, files in context.tls.items()},
        "Storage": dict(zip(("MetadataPath", "TLSPath"), places, strict=True)),
    }


def _inspect(console: Console, flags: Flags, arguments: list[str]) -> None:
    from cli.errors import joined  # noqa: PLC0415 -- only here
    from cli.output.views import inspect  # noqa: PLC0415 -- only here

    found, errors = [], list[SwarmError]()
    for name in arguments or [_current(console)]:
        try:
            found.append(_inspected(name))
        except CommandError as error:
            errors.append(error)
    console.write(inspect(found, flags.text("format"), {}))
    if errors:
        raise joined(errors)


def _remove(console: Console, flags: Flags, arguments: list[str]) -> None:
    from cli.errors import joined  # noqa: PLC0415 -- only here

    errors: list[SwarmError] = []
    is_forced, current = flags.is_on("force"), _current(console)
    for name in arguments:
        if name == DEFAULT_CONTEXT:
            errors.append(CommandError(f'context "{name}" cannot be removed'))
        elif not contexts.exists(name) and not is_forced:
            errors.append(CommandError(f'context "{name}" does not exist'))
        elif name == current and not is_forced:
            message = f'context "{name}" is in use, set -f flag to force remove'
            errors.append(CommandError(message))
        else:
            contexts.remove(name)
            dockerconfig.change(lambda found, name=name: forget_current(found, name))  # type: ignore[misc]
            console.line(name)
    if errors:
        raise joined(errors)


def forget_current(configuration: dict[str, Any], name: str) -> None:
    """Make a removed context no longer the current one in Docker's configuration."""
    if configuration.get("currentContext") == name:
        del configuration["currentContext"]


def _export(console: Console, _flags: Flags, arguments: list[str]) -> None:
    from cli.connection.contextarchive import packed  # noqa: PLC0415 -- only here

    name, *targets = arguments
    target = targets[0] if targets else f"{name}.dockercontext"
    data = packed(_copy(name, name))
    if target == STDIN:
        if console.is_terminal:
            raise CommandError("cowardly refusing to export to a terminal, specify a file path")
        sys.stdout.buffer.write(data)
        return
    path = Path(target)
    if path.exists():
        raise CommandError(f"{target} exists: choose another file")
    try:
        write_private(path, data)
    except OSError as error:
        raise CommandError(f"cannot write {target}: {error.strerror}") from error
    console.warn(f'Written file "{target}"')


def _import(console: Console, _flags: Flags, arguments: list[str]) -> None:
    from cli.connection.contextarchive import ARCHIVE_BYTES_MAX, unpacked  # noqa: PLC0415 -- only here

    name, source = arguments
    _refuse_existing(name)
    if source == STDIN:
        data = sys.stdin.buffer.read(ARCHIVE_BYTES_MAX + 1)
    else:
        data = read_file(Path(source), ARCHIVE_BYTES_MAX)
    contexts.write(unpacked(name, data))
    console.line(name)
    console.warn(f'Successfully imported context "{name}"')


_DESCRIPTION = Flag("description", "string", "Description of the context")
_ENDPOINT = (
    Flag(
        "docker",
        "map",
        "Docker endpoint, in the docker CLI's format: "
        "host=tcp://HOST:2377,ca=FILE,cert=FILE,key=FILE",
        parse=_docker,
    ),
    Flag("host", "string", "Address of a manager, such as tcp://HOST:2377", parse=_host),
    Flag("cert-path", "string", "Directory with ca.pem, cert.pem and key.pem"),
)
_NAME = "[OPTIONS] CONTEXT"
CREATE = Spec(
    _create,
    (_DESCRIPTION, *_ENDPOINT, Flag("from", "string", "Create context from a named context")),
    _NAME,
    least=1,
    most=1,
)
UPDATE = Spec(_update, (_DESCRIPTION, *_ENDPOINT), _NAME, least=1, most=1)
USE = Spec(_use, (), "CONTEXT", least=1, most=1)
SHOW = Spec(_show)
LIST = Spec(_list, (common.FORMAT, Flag("quiet", "", "Only show context names", "q")), "[OPTIONS]")
INSPECT = Spec(_inspect, (common.INSPECT_FORMAT,), "[OPTIONS] [CONTEXT] [CONTEXT...]", most=None)
REMOVE = Spec(
    _remove,
    (Flag("force", "", "Force the removal of a context in use", "f"),),
    "CONTEXT [CONTEXT...]",
    least=1,
    most=None,
)
EXPORT = Spec(_export, (), "CONTEXT [file|-]", least=1, most=2)
IMPORT = Spec(_import, (), "CONTEXT file|-", least=2, most=2)
