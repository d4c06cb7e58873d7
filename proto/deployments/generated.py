"""How the value of a generated variable is made. Pure."""

from __future__ import annotations

import base64
import string
from typing import Annotated, Literal

import msgspec

from proto.world import SecureRandom

type _Count = Annotated[int, msgspec.Meta(ge=8, le=512)]
_LENGTH_DEFAULT = 32


class Recipe(msgspec.Struct, frozen=True, forbid_unknown_fields=True, omit_defaults=True):
    """`length` letters and digits, by default 32; or random `bytes` in an `encoding`."""

    length: _Count | None = None
    bytes: _Count | None = None
    encoding: Literal["hex", "base64", "base64url"] | None = None

    def __post_init__(self) -> None:
        """Refuse a mixture of both forms."""
        if (self.bytes is None) != (self.encoding is None) or (self.bytes and self.length):
            raise ValueError("give either length, or both bytes and encoding")


def generate_value(recipe: Recipe, rng: SecureRandom) -> str:
    """Return a new value."""
    if recipe.bytes is None:
        alphabet = string.ascii_letters + string.digits
        return "".join(rng.choice(alphabet) for _ in range(recipe.length or _LENGTH_DEFAULT))
    data = rng.randbytes(recipe.bytes)
    if recipe.encoding == "hex":
        return data.hex()
    encode = base64.b64encode if recipe.encoding == "base64" else base64.urlsafe_b64encode
    return encode(data).decode()
