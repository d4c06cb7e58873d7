"""The credentials of a target, as people save and type them."""

import pytest

from manager.backups.targets import build_target
from proto.errors import InvalidError
from proto.volumes.backupwire import TargetAccess

WORDS = {"endpoint": "http://127.0.0.1:9", "region": "r", "access_key": "a", "secret_key": "s t"}


@pytest.mark.parametrize("form", ["{}\r", "{}\r\n", " {} ", "\t{}\n\n"])
def test_surrounding_white_space_is_removed(form):
    """Flags, files, variables and the API all lead here, for `set` and for `restore --from`."""
    given = {name: form.format(word) for name, word in WORDS.items()}
    bucket = build_target(TargetAccess(url="s3://b/p", **given), None).bucket
    assert {name: getattr(bucket, name) for name in WORDS} == WORDS


def test_key_of_several_lines_is_rejected():
    """A whole credentials file is no key."""
    with pytest.raises(InvalidError, match="one line"):
        build_target(TargetAccess(url="s3://b/p", **WORDS | {"access_key": "a\nb"}), None)
