"""Key files as cosign, OpenSSL and editors write them."""

import base64
import json
import os
from pathlib import Path

import pytest
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec, ed25519, rsa, x25519

from cli.commands.trust import keys as files
from cli.errors import CommandError
from cli.parsing.flags import Flags
from cli.program import Console
from proto.errors import InvalidError
from proto.images.signatures import keys

SAMPLES = Path(__file__).with_name("cosign")
PRIVATE, PUBLIC = ((SAMPLES / name).read_text() for name in ("cosign.key", "cosign.pub"))
PEM, PKCS8 = serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8
TRADITIONAL, PLAIN = serialization.PrivateFormat.TraditionalOpenSSL, serialization.NoEncryption()
P256 = ec.generate_private_key(ec.SECP256R1())


def no_password():
    """Stand in for the prompt where no password is needed."""
    pytest.fail("the password was asked for")


def test_cosigns_key_is_decrypted():
    """It gives the public key that cosign wrote beside it."""
    key = keys.load_private_key(PRIVATE, "cosign.key", lambda: b"secret")
    assert keys.public_pem(key.public_key()) == PUBLIC
    with pytest.raises(InvalidError, match=r"cannot decrypt cosign\.key: the password is wrong"):
        keys.load_private_key(PRIVATE, "cosign.key", lambda: b"")


@pytest.mark.parametrize(
    ("key", "form"),
    [
        (P256, PKCS8),
        (P256, TRADITIONAL),
        (ec.generate_private_key(ec.SECP384R1()), PKCS8),
        (rsa.generate_private_key(65537, 2048), TRADITIONAL),
        (ed25519.Ed25519PrivateKey.generate(), PKCS8),
    ],
    ids=["p256", "sec1", "p384", "rsa", "ed25519"],
)
def test_plain_keys_sign_without_a_password(key, form):
    """Each supported type, in the encodings of OpenSSL."""
    loaded = keys.load_private_key(key.private_bytes(PEM, form, PLAIN).decode(), "k", no_password)
    (public,) = keys.load_public_keys(keys.public_pem(key.public_key()), "k")
    signature = keys.sign(loaded, b"message")
    assert keys.verifies(public, b"message", signature)
    assert not keys.verifies(public, b"other", signature)
    assert not keys.verifies(public, b"message", b"")


def test_a_larger_curve_may_use_its_own_hash():
    """That is how cosign 3 signs with P-384."""
    key = ec.generate_private_key(ec.SECP384R1())
    assert keys.verifies(key.public_key(), b"m", key.sign(b"m", ec.ECDSA(hashes.SHA384())))


def test_openssls_encrypted_key_needs_its_password():
    """An empty password is a wrong one, not a damaged file."""
    text = P256.private_bytes(PEM, PKCS8, serialization.BestAvailableEncryption(b"pw")).decode()
    assert keys.load_private_key(text, "k", lambda: b"pw").public_key() == P256.public_key()
    for password in (b"other", b""):
        with pytest.raises(InvalidError, match="the password is wrong"):
            keys.load_private_key(text, "k", lambda password=password: password)


@pytest.mark.parametrize(
    "data",
    [
        PUBLIC.replace("\n", "\r\n").encode(),
        PUBLIC.encode("utf-8-sig"),
        PUBLIC.replace("\n", " ").encode(),
        PUBLIC.replace("\n", "\\n").encode(),
        PUBLIC.replace(" ", "\N{NO-BREAK SPACE}").encode(),
        ("The key of CI\n\n" + PUBLIC.replace("\n", "  \n  ")).encode(),
    ],
    ids=["crlf", "bom", "one-line", "escaped", "nbsp", "indented"],
)
def test_files_read_alike_however_they_were_saved(tmp_path, data):
    """Editors and CI variables change encodings and line ends."""
    (tmp_path / "key").write_bytes(data)
    assert [keys.public_pem(key) for key in files.public_keys([str(tmp_path / "key")])] == [PUBLIC]


@pytest.mark.parametrize(
    ("text", "message"),
    [
        ("", "is not a PEM file"),
        (PUBLIC[:-30], "is truncated"),
        (PUBLIC.replace("MFkw", "MF!w"), "not valid base64"),
        (PUBLIC.replace("MFkw", "AAAA"), "cannot be read"),
        (PUBLIC + PRIVATE, "has a private key"),
        (PUBLIC.replace("PUBLIC KEY", "CERTIFICATE"), "of type CERTIFICATE"),
        (keys.public_pem(x25519.X25519PrivateKey.generate().public_key()), "unsupported type"),
        (keys.public_pem(rsa.generate_private_key(65537, 1024).public_key()), "1024 bits"),
        (PUBLIC * 1000, "too large"),
    ],
    ids=lambda value: value if "-----" not in value else "",
)
def test_bad_public_keys_are_named(text, message):
    """The error names the file and the cause."""
    with pytest.raises(InvalidError, match=f"^the.pub .*{message}"):
        keys.load_public_keys(text, "the.pub")


def test_bad_private_keys_are_refused_before_the_password():
    """A file must not choose how much memory scrypt takes."""
    begin, *body, end = PRIVATE.splitlines()
    box = json.loads(base64.b64decode("".join(body)))
    box["kdf"]["params"]["N"] = 2**30
    costly = "\n".join((begin, base64.b64encode(json.dumps(box).encode()).decode(), end))
    for text, message in (
        (costly, "parameters that cosign does not use"),
        (PUBLIC, "signing needs a private key"),
        (PRIVATE * 2, "2 private keys"),
        ("\n".join((begin, *body[1:], end)), "is damaged"),
    ):
        with pytest.raises(InvalidError, match=message):
            keys.load_private_key(text, "k", no_password)


def test_a_key_given_as_the_flags_value_is_not_repeated():
    """The error would otherwise put it into the log of a CI job."""
    with pytest.raises(CommandError) as caught:
        files.private_key(PRIVATE)
    assert caught.value.message == "--key takes a file or env://NAME, not the key itself"


def test_generated_keys_are_encrypted_and_never_overwritten(tmp_path, monkeypatch):
    """The private key can also come from the environment."""
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("COSIGN_PASSWORD", "pässword")
    files.GENERATE.run(Console(), Flags(), [])
    text = Path("cosign.key").read_text()
    assert text.startswith("-----BEGIN ENCRYPTED SIGSTORE PRIVATE KEY-----\n")
    assert Path("cosign.key").stat().st_mode & 0o777 == 0o600
    monkeypatch.setenv("KEY", text)
    assert [files.private_key("env://KEY").public_key()] == files.public_keys(["cosign.pub"])
    with pytest.raises(CommandError, match=r"cosign\.key already exists"):
        files.GENERATE.run(Console(), Flags(), [])
    assert sorted(os.listdir()) == ["cosign.key", "cosign.pub"]  # noqa: PTH208
