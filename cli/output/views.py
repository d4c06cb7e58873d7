"""Writes lists of objects as a table, as JSON, or by a Go template (`--format`). Pure.

A `Listing` describes the columns, and a row is a mapping from fields to texts. The template engine
is imported only if a template was given, because this takes longer than all the rest of a command.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from typing import TYPE_CHECKING, NamedTuple

from cli.output.tables import layout
from proto.errors import InvalidError
from proto.text import printable_json

if TYPE_CHECKING:
    from gotext.template import Template

type Row = Mapping[str, object]


class Listing(NamedTuple):
    """Describes how objects of one kind are listed.

    Attributes:
        headers: the header of each field's column. A field whose name begins with `_` occurs only
            in the default table, neither in JSON nor in templates.
        columns: the fields of the default table.
        raw: the lines of `--format raw`, each as a label and a field.
        raw_quiet: the label of `--format raw -q`.
    """

    headers: Mapping[str, str]
    columns: tuple[str, ...]
    raw: tuple[tuple[str, str], ...] = ()
    raw_quiet: str = "id"


def render(
    view: Listing,
    rows: Sequence[Row],
    form: str = "",
    *,
    quiet: bool = False,
    in_colour: bool = False,
) -> str:
    """Write rows in the format that `--format` names.

    Args:
        view: the description of the columns.
        rows: the rows in the order in which they are shown.
        form: the value of `--format`: "", "table", "json", "raw", "table TEMPLATE" or a template.
        quiet: whether to write only the IDs, if `form` names no other format.
        in_colour: whether the states in the default table have colours.

    Raises:
        InvalidError: the template is not valid.
    """
    if form in {"", "table"}:
        if quiet:
            return "".join(f"{row['ID']}\n" for row in rows)
        lines = [[view.headers[field] for field in view.columns]]
        lines += [[str(row[field]) for field in view.columns] for row in rows]
        return layout(lines, view.columns if in_colour else ())
    if form == "json":
        return "".join(row_json(row) + "\n" for row in rows)
    if form == "raw" and view.raw:
        if quiet:
            return "".join(f"{view.raw_quiet}: {row['ID']}\n" for row in rows)
        return "".join(
            "".join(f"{label}: {row[field]}\n" for label, field in view.raw) + "\n" for row in rows
        )
    return _by_template(view, rows, form)


def row_json(row: Row) -> str:
    """Write a row as JSON with sorted fields, and with `<`, `>` and `&` escaped as in Go."""
    import json  # noqa: PLC0415 -- already loaded by the transport, but not by every command

    shown = {field: row[field] for field in sorted(row) if not field.startswith("_")}
    text = printable_json(json.dumps(shown, ensure_ascii=False, separators=(",", ":")))
    return text.replace("<", "\\u003c").replace(">", "\\u003e").replace("&", "\\u0026")


def _by_template(view: Listing, rows: Sequence[Row], form: str) -> str:
    from gotext.template import Function, Struct  # noqa: PLC0415 -- only with --format

    is_table = form.startswith("table")
    source = form.removeprefix("table") if is_table else form
    source = source.strip(" ").replace("\\t", "\t").replace("\\n", "\n")
    functions = {"json": Function(_json_in_row, 1, 1)}
    template = parse_template(source, functions)
    lines = [_apply(template, Struct(_public(row))) for row in rows]
    if not is_table:
        return "".join(line + "\n" for line in lines)
    same = {
        name: Function(lambda value, *_rest: value, 1, None)
        for name in ("json", "lower", "upper", "title", "split", "join", "truncate", "pad")
    }
    header = _apply(parse_template(source, same), Struct(_public(view.headers)))
    return layout([line.split("\t") for text in [header, *lines] for line in text.split("\n")])


def _json_in_row(value: object) -> str:
    """Write a value for the function `json` of templates: a row by `row_json`, a field as it is."""
    return row_json(value) if isinstance(value, Mapping) else json_of(value)


def json_of(value: object) -> str:
    """Write a value as the function `json` of templates does."""
    from gotext.format import format_json  # noqa: PLC0415 -- only with --format

    return printable_json(format_json(value))


def _public(row: Row) -> Iterable[tuple[str, object]]:
    return ((field, value) for field, value in row.items() if not field.startswith("_"))


def parse_template(source: str, functions: Mapping[str, object] | None = None) -> Template:
    """Parse a template. If it is not valid, the error's message is that of Docker's client."""
    from gotext.template import TemplateError, parse  # noqa: PLC0415 -- only with --format

    try:
        return parse(source, functions=functions)  # type: ignore[arg-type] # made above or None
    except TemplateError as error:
        raise InvalidError(f"template parsing error: {error.message}") from error


def _apply(template: Template, data: object, *, missing_is_error: bool = True) -> str:
    from gotext.template import TemplateError  # noqa: PLC0415 -- only with --format

    try:
        return template.render(data, missing_is_error=missing_is_error)
    except TemplateError as error:
        raise InvalidError(f"template parsing error: {error.message}") from error


def inspect(objects: Sequence[object], form: str, shape: Mapping[str, object]) -> str:
    """Write objects for the `inspect` commands, as indented JSON or each by a template.

    Args:
        objects: the objects as the Engine sent them.
        form: the value of `--format`: "", "json" or a template.
        shape: the fields that templates can use even if the Engine left them out; see
        `cli.output.shapes`.

    Raises:
        InvalidError: the template is not valid.
    """
    import json  # noqa: PLC0415 -- see row_json

    if form == "json":
        text = json.dumps(objects, ensure_ascii=False, separators=(",", ":"))
        return printable_json(text) + "\n"
    if not form:
        text = json.dumps(objects, ensure_ascii=False, indent=4) if objects else "[]"
        return printable_json(text) + "\n"
    from cli.output.shaping import original, shaped  # noqa: PLC0415 -- only with --format
    from gotext.template import Function  # noqa: PLC0415 -- only with --format

    functions = {"json": Function(lambda value: json_of(original(value)), 1, 1)}
    template = parse_template(form, functions)
    # A label that an object does not have prints `<no value>`; an unknown field is an error.
    texts = [_apply(template, shaped(item, shape), missing_is_error=False) for item in objects]
    return "".join(text + "\n" for text in texts) or "\n"
