"""The commands of `swarm secret` and `swarm config`."""

from __future__ import annotations

import base64
import sys
from collections.abc import Callable

from cli.collectionflag import with_collection
from cli.commands import common
from cli.connection.transport import quoted
from cli.errors import CommandError
from cli.files.contentfile import STDIN, read_content, read_stream
from cli.parsing.flags import Flag, Flags
from cli.parsing.keyvalues import as_mapping, label
from cli.program import Console, Spec
from proto.services.choices import VERSIONS_KEPT

Run = Callable[[Console, Flags, list[str]], None]


def _content(noun: str, source: str) -> bytes:
    """Read a file, or standard input; the content is on no command line.

    Raises:
        CommandError: it cannot be read.
    """
    try:
        return read_stream(sys.stdin.buffer) if source == STDIN else read_content(source)
    except OSError as error:
        reason = error.strerror or str(error)
        raise CommandError(f"error reading content from {source!r}: {noun}: {reason}") from error


def _kept(flags: Flags) -> dict[str, str]:
    """Return the label that says how many contents are kept, if the user has said that."""
    if "keep-versions" not in flags:
        return {}
    return {VERSIONS_KEPT.label: flags.text("keep-versions")}


def _create(noun: str) -> Run:
    def create(console: Console, flags: Flags, arguments: list[str]) -> None:
        name, *sources = arguments
        driver, template = flags.text("driver"), flags.text("template-driver")
        if not sources and not driver:
            raise CommandError(
                f"specify the file that contains the {noun}, or - for standard input"
            )
        labels = as_mapping(flags.many("label")) | _kept(flags)
        common.print_label_warnings(console, labels, "secret or config")
        body: dict[str, object] = {"Name": name, "Labels": labels}
        if sources:
            body["Data"] = base64.b64encode(_content(noun, sources[0])).decode()
        if driver:
            body["Driver"] = {"Name": driver}
        if template:
            body["Templating"] = {"Name": template}
        console.line(console.engine.post(f"/{noun}s/create", body)["ID"])

    return create


def _list(noun: str) -> Run:
    def list_all(console: Console, flags: Flags, _arguments: list[str]) -> None:
        from cli.formats import file as format_file  # noqa: PLC0415 -- only here

        found = console.engine.get(f"/{noun}s", {"filters": common.filters_of(flags)})
        view = format_file.SECRETS if noun == "secret" else format_file.CONFIGS
        rows = format_file.file_rows(found, console.now, is_secret=noun == "secret")
        common.show(console, flags, view, rows)

    return list_all


def _inspect(noun: str) -> Run:
    def inspect(console: Console, flags: Flags, arguments: list[str]) -> None:
        common.check_pretty(flags)
        if not flags.is_on("pretty"):
            from cli.output.shapes import FILE  # noqa: PLC0415 -- only here

            common.inspect_all(
                console,
                flags,
                arguments,
                lambda name: console.engine.get(f"/{noun}s/{quoted(name)}"),
                FILE,
            )
            return
        from cli.formats.file import pretty_file  # noqa: PLC0415 -- only here

        def show(name: str) -> None:
            found = console.engine.get(f"/{noun}s/{quoted(name)}")
            console.write(pretty_file(found, is_secret=noun == "secret"))

        common.each(arguments, show)

    return inspect


def _update(noun: str) -> Run:
    def update(console: Console, flags: Flags, arguments: list[str]) -> None:
        name, *sources = arguments
        file = console.engine.get(f"/{noun}s/{quoted(name)}")
        spec = {key: value for key, value in file["Spec"].items() if key != "Data"}
        if sources:
            spec["Data"] = base64.b64encode(_content(noun, sources[0])).decode()
        elif not flags.has_any("label-add", "label-rm", "keep-versions", "collection"):
            raise CommandError(
                f"specify the file that contains the {noun}, or - for standard input"
            )
        labels = (spec.get("Labels") or {}) | as_mapping(flags.many("label-add")) | _kept(flags)
        common.print_label_warnings(console, labels, "secret or config")
        removed = set(flags.many("label-rm"))
        spec["Labels"] = {key: value for key, value in labels.items() if key not in removed}
        version = {"version": str(file["Version"]["Index"])}
        answer = console.engine.post(f"/{noun}s/{file['ID']}/update", spec, query=version)
        common.print_warnings(console, answer)
        console.line(name)

    return update


def _roll_back(noun: str) -> Run:
    def roll_back(console: Console, _flags: Flags, arguments: list[str]) -> None:
        (name,) = arguments
        path = f"/{noun}s/{quoted(name)}"
        answer = console.engine.post(f"{path}/update", {}, query={"rollback": "previous"})
        common.print_warnings(console, answer)
        console.line(name)

    return roll_back


def _remove(noun: str) -> Run:
    def remove(console: Console, _flags: Flags, arguments: list[str]) -> None:
        def remove_one(reference: str) -> None:
            console.engine.delete(f"/{noun}s/{quoted(reference)}")
            console.line(reference)

        common.each(arguments, remove_one)

    return remove


_LABEL = Flag("label", "list", "Set labels", "l", label, many=True)
_TEMPLATE = Flag("template-driver", "string", "Template driver (golang)")
_DRIVER = Flag("driver", "string", "Secret driver", "d")
_KEEP = Flag("keep-versions", "int", "Number of versions to keep for rollback (default 5)")
_QUIET = Flag("quiet", "", "Only display IDs", "q")


def _create_spec(noun: str, *flags: Flag) -> Spec:
    usage = f"[OPTIONS] {noun.upper()} [file|-]"
    spec = Spec(_create(noun), (*flags, _KEEP, _LABEL, _TEMPLATE), usage, least=1, most=2)
    return with_collection(spec)


def _list_spec(noun: str) -> Spec:
    return Spec(_list(noun), (common.FILTER, common.FORMAT, _QUIET), "[OPTIONS]")


def _inspect_spec(noun: str) -> Spec:
    flags = (common.INSPECT_FORMAT, common.PRETTY)
    name = noun.upper()
    return Spec(_inspect(noun), flags, f"[OPTIONS] {name} [{name}...]", least=1, most=None)


def _remove_spec(noun: str) -> Spec:
    name = noun.upper()
    return Spec(_remove(noun), (), f"{name} [{name}...]", least=1, most=None)


def _update_spec(noun: str) -> Spec:
    flags = (
        _KEEP,
        Flag("label-add", "list", "Add or update a label", "", label, many=True),
        Flag("label-rm", "list", "Remove a label if it exists", many=True),
    )
    usage = f"[OPTIONS] {noun.upper()} [file|-]"
    return with_collection(Spec(_update(noun), flags, usage, least=1, most=2))


def _roll_back_spec(noun: str) -> Spec:
    return Spec(_roll_back(noun), (), noun.upper(), least=1, most=1)


SECRET_CREATE = _create_spec("secret", _DRIVER)
SECRET_INSPECT = _inspect_spec("secret")
SECRET_LIST = _list_spec("secret")
SECRET_ROLLBACK = _roll_back_spec("secret")
SECRET_UPDATE = _update_spec("secret")
SECRET_REMOVE = _remove_spec("secret")
CONFIG_CREATE = _create_spec("config")
CONFIG_INSPECT = _inspect_spec("config")
CONFIG_LIST = _list_spec("config")
CONFIG_ROLLBACK = _roll_back_spec("config")
CONFIG_UPDATE = _update_spec("config")
CONFIG_REMOVE = _remove_spec("config")
