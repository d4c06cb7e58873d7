"""The header of a backup gives its key to the right person only."""

import pytest

from cli.errors import CommandError
from cli.files import backupfile

KEY = bytes(range(32))


def test_a_passphrase_opens_it_however_its_accents_were_typed():
    """Another passphrase does not."""
    header = backupfile.read_header(backupfile.for_passphrase(KEY, "caf\u00e9").line())
    assert backupfile.by_passphrase(header, "cafe\u0301") == KEY
    with pytest.raises(CommandError, match="passphrase is wrong"):
        backupfile.by_passphrase(header, "cafe")


def test_only_the_recipients_private_key_opens_it():
    """Keys that were mixed up, and a header that is cut short, are named."""
    private, public = (pem.decode() for pem in backupfile.new_key_pair())
    header = backupfile.read_header(backupfile.for_recipient(KEY, public).line())
    assert backupfile.by_identity(header, private) == KEY
    with pytest.raises(CommandError, match="a different key"):
        backupfile.by_identity(header, backupfile.new_key_pair()[0].decode())
    with pytest.raises(CommandError, match="corrupt"):
        backupfile.by_identity(header._replace(wrapped=b"x"), private)
    with pytest.raises(CommandError, match="requires the private key"):
        backupfile.by_identity(header, public)
    with pytest.raises(CommandError, match="requires the public key"):
        backupfile.for_recipient(KEY, private)


@pytest.mark.parametrize(
    ("line", "sentence"),
    [
        (b"", "not a backup"),
        (b"a b c \xff", "not a backup"),
        (b"swarm-backup 2 x25519 eA==", "newer"),
    ],
)
def test_other_files_are_refused(line, sentence):
    """Before anybody is asked for a passphrase."""
    with pytest.raises(CommandError, match=sentence):
        backupfile.read_header(line)
