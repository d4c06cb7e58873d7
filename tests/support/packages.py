"""The packages of the product, as `pyproject.toml` lists them for the wheel."""

import tomllib
from pathlib import Path

ROOT = Path(__file__).parents[2]
_TOOLS = tomllib.loads((ROOT / "pyproject.toml").read_text())["tool"]
PACKAGES = tuple(_TOOLS["hatch"]["build"]["targets"]["wheel"]["packages"])
