"""Turns `COPY` and `ADD` into operations. Pure."""

from __future__ import annotations

import posixpath
import re
from collections.abc import Callable, Mapping

import msgspec

from proto.deployments.dockerignore import Patterns
from proto.errors import InvalidError
from proto.text import quoted
from worker.build.dockerfile import sources, words
from worker.build.dockerfile.expansion import Expander
from worker.build.dockerfile.instructions import Heredoc, Instruction
from worker.build.dockerfile.mounts import absolute
from worker.build.plan import ContextSource, Copy, CopyItem, InlineSource, Source

_CLAUSE = r"[ugoa]*(?:[-+=](?:[ugo]|[rwxXst]*))+"
_CHMOD = re.compile(rf"0{{0,8}}[0-7]{{1,4}}|{_CLAUSE}(?:,{_CLAUSE})*")


def plan_copy(
    instruction: Instruction,
    working_dir: str,
    expander: Expander,
    variables: Mapping[str, str],
    source_of: Callable[[str], Source],
) -> tuple[Copy, str]:
    """Return the operation, and its entry in the history.

    Raises:
        InvalidError: a flag or a source is invalid.
    """

    def expand(text: str) -> str:
        return expander.word(text, variables)

    *written, target = instruction.arguments
    documents = {doc.marker: doc for doc in instruction.heredocs}
    inline = [
        doc for word in written if (mark := words.marker_of(word)) and (doc := documents.get(mark))
    ]
    paths = [expand(word) for word in written if words.marker_of(word) not in documents]
    chown, chmod, checksum = (
        expand(instruction.flag(name)) for name in ("chown", "chmod", "checksum")
    )
    if chmod and not _CHMOD.fullmatch(chmod):
        raise InvalidError(
            f"invalid chmod parameter {quoted(chmod)}: expected an octal mode up to 7777, or a "
            "symbolic one such as u+x"
        )
    if checksum and len(written) > 1:
        raise InvalidError("checksum can't be specified for multiple sources")
    origin = source_of(instruction.flag("from")) if instruction.flag("from") else ContextSource()
    items = [_item(instruction, path, origin, checksum) for path in paths]
    items += [_inline_item(doc, expander, variables) for doc in inline]
    target = expand(target)
    destination = absolute(working_dir, target)
    if posixpath.basename(target) in {"", ".", ".."}:
        destination = destination.rstrip("/") + "/"
    operation = Copy(
        items=tuple(items),
        destination=destination,
        chown=chown,
        chmod=chmod,
        link=instruction.flag("link") == "true",
        parents=instruction.flag("parents") == "true",
        exclude=tuple(Patterns(instruction.flags.get("exclude", ())).patterns),
    )
    entry = [instruction.keyword, *["--parents"] * operation.parents]
    entry += [f"--{name}={value}" for name, value in (("chown", chown), ("chmod", chmod)) if value]
    entry += [*map(sources.without_credentials, paths), *(f"<<{doc.marker.name}" for doc in inline)]
    return operation, " ".join([*entry, target])


def _item(instruction: Instruction, path: str, origin: Source, checksum: str) -> CopyItem:
    is_add = instruction.keyword == "ADD"
    repository = sources.git_source(path)
    if repository is None and not sources.is_url(path):
        if checksum:
            raise InvalidError("checksum requires HTTP(S) or Git sources")
        return CopyItem(
            source=origin, path=path, unpack=is_add and instruction.flag("unpack") != "false"
        )
    if not is_add:
        raise InvalidError(
            f"source can't be a {'git ref' if repository else 'URL'} for COPY; use ADD"
        )
    if repository is None:
        download = sources.url_source(path, checksum)
        pattern = re.sub(r"[*?\[\\]", r"\\\g<0>", download.filename)
        return CopyItem(source=download, path=pattern, unpack=instruction.flag("unpack") == "true")
    repository = msgspec.structs.replace(
        repository,
        keep_git_dir=repository.keep_git_dir or instruction.flag("keep-git-dir") == "true",
        checksum=checksum or repository.checksum,
    )
    return CopyItem(source=repository, path="/")


def _inline_item(doc: Heredoc, expander: Expander, variables: Mapping[str, str]) -> CopyItem:
    name = doc.marker.name
    if name in {".", ".."} or re.search(r"[/*?\[\\]", name):
        raise InvalidError(f"the name of the heredoc {quoted(name)} is not a plain file name")
    content = expander.document(doc.content, variables) if doc.marker.expands else doc.content
    return CopyItem(source=InlineSource(filename=name, content=content), path=name)
