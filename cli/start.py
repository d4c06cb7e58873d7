"""Where `swarm` begins: sets the process up before its modules are loaded."""

from __future__ import annotations

import gc
import sys

# Loading the modules makes 50,000 objects that stay. Python would look among them for cycles after
# every 700, which takes 4 of a command's 70 ms.
_GC_THRESHOLD = 50_000
# Other libraries may rely on what their imports do. The filter also applies to `lazy` statements,
# of which the standard library has many.
_LAZY_IMPORTERS = sys.stdlib_module_names | {"cli", "gotext", "proto", "stack"}


def defer_imports() -> None:
    """Let each import wait until its name is used (PEP 810)."""
    sys.set_lazy_imports_filter(
        lambda importer, *_: (importer or "").partition(".")[0] in _LAZY_IMPORTERS
    )
    sys.set_lazy_imports("all")


def main() -> None:
    """Run the program."""
    gc.set_threshold(_GC_THRESHOLD)
    defer_imports()
    from cli.main import main as run  # noqa: PLC0415 -- after the settings

    run()


if __name__ == "__main__":
    main()
