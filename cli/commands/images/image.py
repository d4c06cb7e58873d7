"""The commands of `swarm image`."""

from __future__ import annotations

import contextlib
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import IO, Any

from cli.collectionflag import COLLECTION
from cli.commands import common
from cli.commands.nodeflag import with_node
from cli.connection.transport import filters, quoted
from cli.errors import CommandError, DaemonError
from cli.parsing.flags import Flag, Flags, grouped
from cli.program import Console, Spec
from gotext.units import human_size
from proto.images.references import Reference, parse_reference
from proto.text import system_reason


def _collection(flags: Flags) -> dict[str, str | None]:
    return {"collection": flags.text("collection") or None}


def _list(console: Console, flags: Flags, arguments: list[str]) -> None:
    if flags.is_on("cluster"):
        from cli.commands.images.store import list_stored  # noqa: PLC0415 -- only here

        list_stored(console, flags, arguments)
        return
    from cli.formats.image import DIGEST_VIEW, VIEW, image_rows  # noqa: PLC0415 -- only here

    more = {"reference": arguments} if arguments else {}
    query = {
        "all": "1" if flags.is_on("all") else None,
        "filters": common.filters_of(flags, **more),
        **_collection(flags),
    }
    form = flags.text("format")
    with_digests = flags.is_on("digests") or "{{.Digest}}" in form
    rows = image_rows(
        console.engine.get("/images/json", query),
        now=console.now,
        truncate=not flags.is_on("no-trunc"),
        with_digests=with_digests,
    )
    view = DIGEST_VIEW if flags.is_on("digests") else VIEW
    common.show(console, flags, view, rows)


def _inspect(console: Console, flags: Flags, arguments: list[str]) -> None:
    from cli.output.shapes import IMAGE  # noqa: PLC0415 -- only here

    def fetch(reference: str) -> Any:
        _check_platform(console, flags, [reference])
        return console.engine.get(f"/images/{quoted(reference)}/json")

    common.inspect_all(console, flags, arguments, fetch, IMAGE)


def _check_platform(console: Console, flags: Flags, references: list[str]) -> None:
    """Refuse images that are not for the platform of --platform; each image here has one.

    Raises:
        CommandError: an image is for another platform; the message names it.
    """
    wanted = flags.text("platform")
    for reference in references if wanted else ():
        image = console.engine.get(f"/images/{quoted(reference)}/json")
        platform = [image["Os"], image["Architecture"], image.get("Variant", "")]
        if platform[: wanted.count("/") + 1] != wanted.split("/"):
            own = "/".join(filter(None, platform))
            raise CommandError(f"{reference} is an image for {own}, not {wanted}")


def _history(console: Console, flags: Flags, arguments: list[str]) -> None:
    from cli.formats.image import (  # noqa: PLC0415 -- only here
        EXACT_HISTORY_VIEW,
        HISTORY_VIEW,
        history_rows,
    )

    _check_platform(console, flags, arguments)
    rows = history_rows(
        console.engine.get(f"/images/{quoted(arguments[0])}/history"),
        now=console.now,
        truncate=not flags.is_on("no-trunc"),
        human=flags.get("human", True),
    )
    view = HISTORY_VIEW if flags.get("human", True) else EXACT_HISTORY_VIEW
    common.show(console, flags, view, rows)


def _tag(console: Console, flags: Flags, arguments: list[str]) -> None:
    source, target = arguments
    reference = parse_reference(target)
    if reference.digest:
        raise CommandError("refusing to create a tag with a digest reference")
    query = {"repo": reference.familiar_name, "tag": reference.tagged().tag, **_collection(flags)}
    console.engine.call("POST", f"/images/{quoted(source)}/tag", query)


def show_progress(console: Console, stream: Iterator[bytes], *, quiet: bool = False) -> None:
    """Show the progress messages of a pull, a push or a load.

    Raises:
        CommandError: a message says that the operation failed.
    """
    from cli.output.jsonstream import (  # noqa: PLC0415 -- only for streams
        MessageReader,
        message_error,
        message_line,
    )
    from cli.output.progress import ProgressDisplay  # noqa: PLC0415 -- likewise

    reader = MessageReader()
    display = ProgressDisplay(is_terminal=console.is_terminal)

    def show(messages: list[dict[str, Any]]) -> None:
        for message in messages:
            failed = message_error(message)
            if failed:
                raise CommandError(failed)
            line = message_line(message)
            if quiet or line is None:
                continue
            if isinstance(line, str):
                console.write(line)
            else:
                console.control(display.show(line))
        console.flush()

    for data in stream:
        show(reader.feed(data))
    show(reader.finish())


def _auth(console: Console, reference: Reference) -> dict[str, str]:
    """Return the header with the user's credentials; without them if they cannot be read.

    Many images need none, and a configuration that names a missing helper is often a copy of
    another machine's.
    """
    from cli.connection.registry import auth_header  # noqa: PLC0415 -- only for registries

    try:
        return {"X-Registry-Auth": auth_header(reference)}
    except CommandError as error:
        console.warn(f"WARNING: no credentials are sent: {error}\n")
        return {}


def _named(console: Console, flags: Flags, text: str) -> Reference:
    """Return the image that the argument of `pull` or `push` names."""
    reference = parse_reference(text)
    if flags.is_on("all-tags"):
        if not reference.is_name_only:
            raise CommandError("tag can't be used with --all-tags/-a")
        return reference
    if reference.is_name_only and not flags.is_on("quiet"):
        console.line("Using default tag: latest")
    return reference.tagged()


def _check_trust(flags: Flags) -> None:
    if not flags.get("disable-content-trust", True):
        raise CommandError("image signing is not supported: omit --disable-content-trust=false")


def _pull(console: Console, flags: Flags, arguments: list[str]) -> None:
    _check_trust(flags)
    reference = _named(console, flags, arguments[0])
    query = {
        "fromImage": reference.familiar_name,
        "tag": reference.digest or reference.tag or None,
        "platform": flags.text("platform") or None,
        **_collection(flags),
    }
    stream = console.engine.stream(
        "POST", "/images/create", query, headers=_auth(console, reference)
    )
    show_progress(console, stream, quiet=flags.is_on("quiet"))
    console.line(reference.full())


def pull_missing(console: Console, image: str) -> None:
    """Pull the image of a new container, without output."""
    reference = parse_reference(image).tagged()
    query = {"fromImage": reference.familiar_name, "tag": reference.digest or reference.tag}
    stream = console.engine.stream(
        "POST", "/images/create", query, headers=_auth(console, reference)
    )
    show_progress(console, stream, quiet=True)


def _push(console: Console, flags: Flags, arguments: list[str]) -> None:
    reference = _named(console, flags, arguments[0])
    _check_trust(flags)
    _check_platform(console, flags, arguments)
    path = f"/images/{quoted(reference.familiar_name)}/push"
    query = {"tag": reference.tag or None, **_collection(flags)}
    stream = console.engine.stream("POST", path, query, headers=_auth(console, reference))
    show_progress(console, stream, quiet=flags.is_on("quiet"))
    if flags.is_on("quiet"):
        console.line(reference.full())


def _opened(path: str) -> IO[bytes]:
    try:
        return Path(path).open("rb")
    except OSError as error:
        raise CommandError(f"open {path}: {system_reason(error)}") from error


def _load(console: Console, flags: Flags, _arguments: list[str]) -> None:
    path = flags.text("input")
    if not path and sys.stdin.isatty():
        raise CommandError("requested load from stdin, but stdin is empty")
    source = _opened(path) if path else sys.stdin.buffer
    quiet = flags.is_on("quiet") or not console.is_terminal
    query = {
        "quiet": "1" if quiet else "0",
        "platform": flags.text("platform") or None,
        **_collection(flags),
    }
    with source:
        stream = console.engine.stream("POST", "/images/load", query, upload=source)
        show_progress(console, stream)


def _import(console: Console, flags: Flags, arguments: list[str]) -> None:
    source = arguments[0]
    is_url = source.startswith(("http://", "https://"))
    query: dict[str, str | None] = {
        "fromSrc": source if is_url else "-",
        "message": flags.text("message") or None,
        "platform": flags.text("platform") or None,
        **_collection(flags),
    }
    if len(arguments) > 1:
        reference = parse_reference(arguments[1])
        query |= {"repo": reference.familiar_name, "tag": reference.tag or None}
    changes = "".join(f"&changes={quoted_query(change)}" for change in flags.many("change"))
    path = "/images/create"
    upload = None if is_url else sys.stdin.buffer if source == "-" else _opened(source)
    stream = console.engine.stream("POST", path, query, upload=upload, more_query=changes)
    show_progress(console, stream)


def quoted_query(text: str) -> str:
    """Escape the value of a parameter in a query."""
    from urllib.parse import quote_plus  # noqa: PLC0415 -- only here

    return quote_plus(text, errors="surrogateescape")


def _save(console: Console, flags: Flags, arguments: list[str]) -> None:
    path = flags.text("output")
    if not path and sys.stdout.isatty():
        raise CommandError("cowardly refusing to save to a terminal. Use the -o flag or redirect")
    _check_platform(console, flags, arguments)
    names = "&".join(f"names={quoted_query(name)}" for name in arguments)
    stream = console.engine.stream("GET", "/images/get", {}, more_query=f"&{names}")
    if not path:
        for data in stream:
            sys.stdout.buffer.write(data)
        return
    # Write to another file first and rename it, so that a failure leaves no partial archive.
    partial = Path(f"{path}.partial")
    try:
        with partial.open("wb") as file:
            for data in stream:
                file.write(data)
        partial.replace(path)
    except OSError as error:
        raise CommandError(f"cannot write {path}: {error.strerror}") from error
    finally:
        with contextlib.suppress(OSError):  # It could not even be created.
            partial.unlink(missing_ok=True)


def _remove(console: Console, flags: Flags, arguments: list[str]) -> None:
    if flags.is_on("cluster"):
        from cli.commands.images.store import remove_stored  # noqa: PLC0415 -- only here

        remove_stored(console, flags, arguments)
        return
    query = {
        "force": "1" if flags.is_on("force") else None,
        "noprune": "1" if flags.is_on("no-prune") else None,
        **_collection(flags),
    }
    _check_platform(console, flags, arguments)
    errors: list[DaemonError] = []
    for reference in arguments:
        try:
            answer = console.engine.delete(f"/images/{quoted(reference)}", query)
        except DaemonError as error:
            errors.append(error)
            continue
        for item in answer or []:
            kind = "Deleted" if item.get("Deleted") else "Untagged"
            console.line(f"{kind}: {item[kind]}")
    if not errors:
        return
    message = "\n".join(error.message for error in errors)
    if flags.is_on("force") and all(error.is_not_found for error in errors):
        console.warn(message)  # As in Docker's client, a missing image is then no failure.
    else:
        raise CommandError(message)


def _prune(console: Console, flags: Flags, _arguments: list[str]) -> None:
    if flags.is_on("cluster"):
        from cli.commands.images.store import prune_stored  # noqa: PLC0415 -- only here

        prune_stored(console, flags)
        return
    everything = flags.is_on("all")
    if not flags.is_on("force"):
        what = (
            "all images without at least one container associated to them"
            if everything
            else "all dangling images"
        )
        common.confirm(console, what, "image prune")
    wanted = grouped(flags.many("filter")) | {"dangling": [str(not everything).lower()]}
    answer = console.engine.call(
        "POST", "/images/prune", {"filters": filters(wanted), **_collection(flags)}
    )
    deleted = answer.get("ImagesDeleted") or []
    if deleted:
        console.line("Deleted Images:")
        for item in deleted:
            kind = "untagged" if item.get("Untagged") else "deleted"
            console.line(f"{kind}: {item[kind.title()]}")
        console.line()
    console.line(f"Total reclaimed space: {human_size(answer.get('SpaceReclaimed', 0))}")


_PLATFORM = Flag("platform", "string", 'Use this platform, formatted as "os[/arch[/variant]]"')
_TRUST = Flag("disable-content-trust", "", "Skip image signing (default true)")
_QUIET_OUTPUT = Flag("quiet", "", "Suppress verbose output", "q")
_QUIET_IDS = Flag("quiet", "", "Only show image IDs", "q")
_ONLY_IN = COLLECTION._replace(help="Only the images in this collection and below it")
_ALL_TAGS = Flag("all-tags", "", "All tagged images in the repository", "a")

LIST = Spec(
    _list,
    (
        Flag("all", "", "Show all images (default hides intermediate images)", "a"),
        Flag("cluster", "", "List the cluster's image store, with copies and users"),
        _ONLY_IN,
        Flag("digests", "", "Show digests"),
        common.FILTER,
        common.FORMAT,
        Flag("no-trunc", "", "Don't truncate output"),
        _QUIET_IDS,
    ),
    "[OPTIONS] [REPOSITORY[:TAG]]",
    most=1,
)
INSPECT = Spec(
    _inspect,
    (common.INSPECT_FORMAT, _PLATFORM),
    "[OPTIONS] IMAGE [IMAGE...]",
    least=1,
    most=None,
)
HISTORY = Spec(
    _history,
    (
        common.FORMAT,
        Flag("human", "", "Print sizes and dates in human readable format (default true)", "H"),
        Flag("no-trunc", "", "Don't truncate output"),
        _PLATFORM,
        _QUIET_IDS,
    ),
    "[OPTIONS] IMAGE",
    least=1,
    most=1,
)
TAG = Spec(
    _tag,
    (COLLECTION,),
    "[OPTIONS] SOURCE_IMAGE[:TAG] TARGET_IMAGE[:TAG]",
    least=2,
    most=2,
    interspersed=False,
)
PULL = Spec(
    _pull,
    (_ALL_TAGS, COLLECTION, _PLATFORM, _QUIET_OUTPUT, _TRUST),
    "[OPTIONS] NAME[:TAG|@DIGEST]",
    least=1,
    most=1,
)
PUSH = Spec(
    _push,
    (
        _ALL_TAGS,
        COLLECTION._replace(help="Push the image that has the name in this collection"),
        _PLATFORM,
        _QUIET_OUTPUT,
        _TRUST,
    ),
    "[OPTIONS] NAME[:TAG]",
    least=1,
    most=1,
)
LOAD = Spec(
    _load,
    (
        COLLECTION,
        Flag("input", "string", "Read from tar archive file, instead of STDIN", "i"),
        _PLATFORM,
        Flag("quiet", "", "Suppress the load output", "q"),
    ),
    "[OPTIONS]",
)
IMPORT = Spec(
    _import,
    (
        Flag("change", "list", "Apply Dockerfile instruction to the created image", "c", many=True),
        COLLECTION,
        Flag("message", "string", "Set commit message for imported image", "m"),
        _PLATFORM,
    ),
    "[OPTIONS] file|URL|- [REPOSITORY[:TAG]]",
    least=1,
    most=2,
)
SAVE = Spec(
    _save,
    (Flag("output", "string", "Write to a file, instead of STDOUT", "o"), _PLATFORM),
    "[OPTIONS] IMAGE [IMAGE...]",
    least=1,
    most=None,
)
REMOVE = Spec(
    _remove,
    (
        Flag("cluster", "", "Remove the name from the cluster's image store, not from this node"),
        _ONLY_IN,
        Flag("force", "", "Force removal of the image", "f"),
        Flag("no-prune", "", "Do not delete untagged parents"),
        _PLATFORM,
    ),
    "[OPTIONS] IMAGE [IMAGE...]",
    least=1,
    most=None,
)
_PRUNE = Spec(
    _prune,
    (
        Flag("all", "", "Remove all unused images, not just dangling ones", "a"),
        Flag(
            "cluster", "", "Prune the cluster's store: missing images, or with --all unused names"
        ),
        _ONLY_IN,
        common.FILTER._replace(short=""),
        Flag("force", "", "Do not prompt for confirmation", "f"),
    ),
    "[OPTIONS]",
)
PRUNE = with_node(_PRUNE)
