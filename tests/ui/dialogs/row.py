"""How the table describes a dialog."""

from collections.abc import Callable
from dataclasses import dataclass, field

WARNING = "The API warns of something"


@dataclass(frozen=True)
class Row:
    """One way through a dialog.

    Attributes:
        dialog: FOLDER/FILE:FUNCTION of its call of `openAction`, below ui/src/pages.
        page: the path below /ui; `{w1}` is that node's ID.
        button: the name of the button that opens it, or a pattern.
        values: of its fields, by their labels. An option is chosen by its value or its label.
        admin: whether only administrators have the button.
        asks: whether the API can ask about a harm of this change.
        before: fills in the page, given the tab.
        after: works on the open dialog, given the tab.
        stubs: states that the cluster lacks; see `Recorder`.
        answer: the members of a successful response that the clients read; or a whole body.
        stdin: what the command reads from its standard input.
        files: the files that the command names.
        typed: the flags that stand in for what the command asks at a terminal.
        differs: makes the requests of both sides equal where they rightly differ.
    """

    dialog: str
    page: str
    button: object
    values: dict = field(default_factory=dict)
    admin: bool = False
    asks: bool = False
    before: Callable | None = None
    after: Callable | None = None
    stubs: dict = field(default_factory=dict)
    answer: object = field(default_factory=dict)
    stdin: str = ""
    files: dict = field(default_factory=dict)
    typed: str = ""
    differs: Callable | None = None
