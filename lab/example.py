"""A small application in source form, which the demo builds and deploys."""

from __future__ import annotations

from pathlib import Path

from lab.image import WEB_IMAGE

PAGE = "index.html"
PORT = 8081
FILES = {
    "Dockerfile": f"FROM {WEB_IMAGE}\nCOPY {PAGE} /www/\n",
    PAGE: "The shop is open\n",
    "compose.yml": f"""\
services:
  web:
    build: .
    ports: ["{PORT}:80"]
    deploy:
      mode: global
      update_config: {{parallelism: 0, monitor: 1s}}
""",
}


def write_example(directory: Path) -> None:
    """Create a directory with the application's files."""
    directory.mkdir()
    for name, text in FILES.items():
        (directory / name).write_text(text)
