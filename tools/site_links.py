"""mkdocs hooks: the site gets a copy of each file outside of `docs` that a page links to."""

from __future__ import annotations

import re
from pathlib import Path

from mkdocs.config.defaults import MkDocsConfig
from mkdocs.structure.files import File, Files
from mkdocs.structure.pages import Page

ROOT = Path(__file__).parents[1]


def _source_link(page: File) -> re.Pattern[str]:
    """Return the pattern of a page's links that leave `docs`: the way to `docs`, and the path."""
    depth = page.src_uri.count("/")
    return re.compile(rf"\]\(((?:\.\./){{{depth}}})\.\./([\w./-]+)")


def on_files(files: Files, config: MkDocsConfig) -> Files:
    """Add the linked files as plain text."""
    linked = {
        path
        for page in files.documentation_pages()
        for _, path in _source_link(page).findall(page.content_string)
    }
    for path in sorted(linked):
        content = (ROOT / path).read_text()
        files.append(File.generated(config, f"source/{path}.txt", content=content))
    return files


def on_page_markdown(markdown: str, page: Page, **_others: object) -> str:
    """Let links to source files lead to their copies."""
    return _source_link(page.file).sub(r"](\1source/\2.txt", markdown)
