"""The commands `swarm image sign` and `verify`. Keys never leave this process."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial

import msgspec

from cli.commands.trust.keys import private_key, public_keys
from cli.commands.trust.storepush import push_signatures
from cli.connection.registry import auth_header
from cli.errors import CommandError, joined
from cli.parsing.flags import Flag, Flags
from cli.program import Console, Spec
from proto.errors import InvalidError, SwarmError
from proto.images.references import parse_reference
from proto.images.signatures.keys import PrivateKey, PublicKey, public_pem, short_fingerprint
from proto.images.signatures.payloads import describe_others, new_signature, signed_formats
from proto.images.trust import SIGNATURES_PATH, Format, NewSignatures, SignedImage


def _formats(text: str) -> tuple[Format, ...]:
    if text not in {*Format, "both"}:
        raise InvalidError("must be bundle, tag or both")
    return tuple(Format) if text == "both" else (Format(text),)


def _headers(name: str) -> dict[str, str]:
    return {"X-Registry-Auth": auth_header(parse_reference(name))}


def _fetch(console: Console, name: str) -> SignedImage:
    answer = console.engine.call("GET", SIGNATURES_PATH, {"image": name}, headers=_headers(name))
    image = msgspec.convert(answer, SignedImage)
    if parse_reference(name).digest not in {"", image.digest}:
        raise CommandError(f"the daemon responded with the digest {image.digest} for {name}")
    return image


def _each(names: list[str], act: Callable[[str], None]) -> None:
    errors: list[SwarmError] = []
    for name in names:
        try:
            act(name)
        except SwarmError as error:
            errors.append(error)
    if errors:
        raise joined(errors)


def _sign_image(console: Console, key: PrivateKey, formats: tuple[Format, ...], name: str) -> None:
    image, public = _fetch(console, name), key.public_key()
    exact = f"{image.name}@{image.digest}"
    present = signed_formats(public, image.signatures, image.digest)
    signatures = tuple(
        new_signature(key, form, image.name, image.digest)
        for form in formats
        if form not in present
    )
    if not signatures:
        console.line(f"{exact} is already signed by the key {short_fingerprint(public)}")
        return
    if image.repository:
        push_signatures(console, image, signatures, public)
    else:
        body = NewSignatures(public_key=public_pem(public), signatures=signatures)
        console.engine.post(
            *(SIGNATURES_PATH, msgspec.to_builtins(body)),
            query={"image": exact},
            headers=_headers(name),
        )
    written = ", ".join(signature.format for signature in signatures)
    console.line(f"Signed {exact} with the key {short_fingerprint(public)} ({written})")


def _sign(console: Console, flags: Flags, arguments: list[str]) -> None:
    if not flags.text("key"):
        raise CommandError(
            "specify the private key with --key; swarm trust generate-key creates one"
        )
    key, formats = private_key(flags.text("key")), flags.get("signature-format", tuple(Format))
    _each(arguments, partial(_sign_image, console, key, formats))


def _verify_image(console: Console, keys: list[PublicKey], name: str) -> None:
    image = _fetch(console, name)
    exact = f"{image.name}@{image.digest}"
    for key in keys:
        if formats := signed_formats(key, image.signatures, image.digest):
            by = f"the key {short_fingerprint(key)} ({', '.join(formats)})"
            console.line(f"Verified {exact}: signed by {by}")
            return
    names = " or ".join(map(short_fingerprint, keys))
    cause = image.error or describe_others(len(image.signatures))
    raise CommandError(f"{exact} is not signed by the key {names}: {cause}")


def _verify(console: Console, flags: Flags, arguments: list[str]) -> None:
    if not flags.many("key"):
        raise CommandError("specify the public key with --key")
    _each(arguments, partial(_verify_image, console, public_keys(flags.many("key"))))


_USAGE = "[OPTIONS] IMAGE [IMAGE...]"
SIGN = Spec(
    _sign,
    (
        Flag("key", "file", "Private key: a file, - or env://NAME (required)"),
        Flag(
            "signature-format",
            "string",
            "bundle (cosign 3), tag (cosign 2) or both (default)",
            parse=_formats,
        ),
    ),
    _USAGE,
    least=1,
    most=None,
)
VERIFY = Spec(
    _verify,
    (Flag("key", "file", "Public key; with several, one must have signed (required)", many=True),),
    _USAGE,
    least=1,
    most=None,
)
