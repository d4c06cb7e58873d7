"""Errors as rclone 1.60 writes them; tests/long/restores gets them from real servers."""

import pytest

from manager.backups.targets.validation import explain_error

REFUSED = "dial tcp 127.0.0.1:9: connect: connection refused"


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        (f'RequestError: send request failed caused by: Get "http://a/b?c=d": {REFUSED}', REFUSED),
        (f'Failed to create file system for "target:/a": NewFs: {REFUSED}', REFUSED),
        ("status code: 403, request id: 1, host id:", "status code: 403"),
        ("ssh: unable to authenticate", "the SSH server rejects the user or the --ssh-key"),
        ("no space left on device", "no space left on device"),
    ],
)
def test_error_is_reduced_to_its_cause(text, expected):
    """An unknown one stays as it is."""
    assert explain_error(text) == expected
