"""`make recording`: runs the README's tour in a lab, and draws it as docs/images/tour.svg."""

from __future__ import annotations

import html
import os
import shutil
import subprocess
import sys
import tempfile
import textwrap
from collections.abc import Iterable, Iterator
from pathlib import Path
from typing import NamedTuple

from lab.lab import Lab

_PICTURE = Path(__file__).parents[1] / "docs/images/tour.svg"
_COLUMNS, _CHARACTER_WIDTH, _LINE_HEIGHT, _MARGIN = 112, 7.8, 18, 18
_COLOURS = {"note": "#8b949e", "command": "#7ee787", "output": "#e6edf3"}
_FILES = {
    "compose.yml": """\
services:
  web:
    build: web
    depends_on: [db]
    deploy: {labels: {swarm.route: "shop.internal:8000"}}
  db:
    build: db
    volumes: ["db:/data"]
volumes:
  db:
""",
    "db/Dockerfile": "FROM web:1\nSTOPSIGNAL KILL\n",
    "web/Dockerfile": 'FROM web:1\nCOPY start /\nCMD ["sh", "/start"]\n',
    "web/start": "set -e\ntrap 'exit 0' TERM\nhttpd -f -p 8000 -h /www & wait\n",
}


class _Step(NamedTuple):
    """A command, the note above it, and the code with which it has to exit."""

    command: str
    note: str = ""
    code: int = 0
    is_shown: bool = True


_STEPS = (
    _Step("swarm proxy enable --issuer cluster", is_shown=False),
    _Step("swarm up --quiet", "A Compose project goes up"),
    _Step("swarm ps"),
    _Step("swarm exec db sh -c 'echo tea > /data/products'"),
    _Step(
        "sed -i '1a cat /etc/shop.conf' web/start",
        "A broken version explains itself, and gives way",
    ),
    _Step("swarm up --quiet", code=1),
    _Step("sed -i 2d web/start", is_shown=False),
    _Step("swarm down -v --yes", "A removal can be taken back"),
    _Step("swarm volume trash restore shop_db"),
    _Step("swarm up --quiet > /dev/null 2>&1 && swarm exec db cat /data/products"),
)


def _run_steps(lab: Lab, folder: Path) -> Iterator[tuple[str, str]]:
    """Yield the kind and the text of each line of the terminal."""
    host = lab.running("m1")
    for step in _STEPS:
        done = subprocess.run(
            host.enter(["sh", "-c", f"cd {folder} && {step.command}"]),
            env=host.environment,
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
            check=False,
        )
        if done.returncode != step.code:
            sys.exit(f"{step.command} has exited with {done.returncode}:\n{done.stdout}")
        if step.note:
            yield from (("output", ""), ("note", f"# {step.note}"))
        if step.is_shown:
            yield "command", f"$ {step.command}"
            for line in done.stdout.splitlines():
                yield from (("output", part) for part in textwrap.wrap(line, _COLUMNS))


def _draw_terminal(lines: Iterable[tuple[str, str]]) -> str:
    rows = [
        f'<text x="{_MARGIN}" y="{_MARGIN // 2 + _LINE_HEIGHT * i}" fill="{_COLOURS[kind]}">'
        f"{html.escape(text).replace(' ', '&#160;')}</text>"
        for i, (kind, text) in enumerate(lines)
    ]
    width, height = round(_COLUMNS * _CHARACTER_WIDTH) + 2 * _MARGIN, _LINE_HEIGHT * (len(rows) + 1)
    head = (
        f'<svg xmlns="http://www.w3.org/2000/svg" width="{width}" height="{height}" '
        f'viewBox="0 0 {width} {height}" '
        'font-family="Menlo, Consolas, DejaVu Sans Mono, monospace" font-size="13">'
    )
    return "\n".join(
        (head, '<rect width="100%" height="100%" rx="8" fill="#0d1117"/>', *rows, "</svg>\n")
    )


def main() -> None:
    """Record the tour on a single server."""
    name, swarm = f"tour{os.getpid()}", str(Path(sys.executable).with_name("swarm"))
    top = Path(tempfile.mkdtemp())
    try:
        options = ("--quiet", "--name", name, "--managers", "1", "--workers", "0")
        subprocess.run([swarm, "lab", "up", *options], check=True)
        folder = top / "shop"
        for file, text in _FILES.items():
            (folder / file).parent.mkdir(parents=True, exist_ok=True)
            (folder / file).write_text(text)
        _PICTURE.write_text(_draw_terminal(list(_run_steps(Lab(name), folder))))
    finally:
        Lab(name).down()
        shutil.rmtree(top)


if __name__ == "__main__":
    main()
