"""The command `swarm build`."""

from __future__ import annotations

import json
import os
import sys
from pathlib import Path

from cli.build.client import Build
from cli.build.flags import FLAGS, options_of, warnings_of
from cli.build.options import STDIN, BuildOptions, BuiltImage
from cli.build.reporter import Reporter
from cli.errors import CommandError
from cli.parsing.flags import Flags
from cli.program import Console, Spec


def _build(console: Console, flags: Flags, arguments: list[str]) -> None:
    options, is_quiet = options_of(flags, arguments[0]), flags.is_on("quiet")
    if options.output and options.output.destination == STDIN and sys.stdout.isatty():
        raise CommandError("refusing to write an archive to the terminal: name a file with dest=")
    for name in ("iidfile", "metadata-file"):
        if flags.text(name) and not Path(flags.text(name)).parent.is_dir():
            raise CommandError(f"--{name}: the directory of {flags.text(name)} does not exist")
    if flags.text("iidfile"):
        Path(flags.text("iidfile")).unlink(missing_ok=True)  # A failure must not leave an old ID.
    for warning in warnings_of(flags):
        console.warn(f"WARNING: {warning}")
    mode = flags.text("progress") or os.environ.get("BUILDKIT_PROGRESS") or "auto"
    reporter = Reporter("quiet" if is_quiet else mode, explains_cache=flags.is_on("explain-cache"))
    image = Build(console.engine, options).run(reporter)
    if flags.text("iidfile"):
        Path(flags.text("iidfile")).write_text(image.id, encoding="ascii")
    if flags.text("metadata-file"):
        metadata = {
            "containerimage.config.digest": image.id,
            "containerimage.digest": image.digest,
            "image.name": ",".join(image.tags),
        }
        Path(flags.text("metadata-file")).write_text(json.dumps(metadata, indent=2), "ascii")
    if image.id and not (options.output and options.output.destination == STDIN):
        _show(console, image, options, is_quiet=is_quiet)


def _show(console: Console, image: BuiltImage, options: BuildOptions, *, is_quiet: bool) -> None:
    names = f" as {', '.join(image.tags)}" if image.tags else ""
    console.line(image.id if is_quiet else f"Built {image.id}{names}")
    if image.note and not is_quiet:
        console.line(image.note)
    elif image.note and image.tags and not image.published and not options.local:
        console.warn(image.note)


BUILD = Spec(_build, FLAGS, "[OPTIONS] PATH|URL|-", 1, 1)
