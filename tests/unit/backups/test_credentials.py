"""The credentials of a target, as people save and type them."""

import pytest

from cli.commands.backups.access import read_access
from cli.parsing.flags import Flags
from manager.backups.targets.validation import build_target
from manager.controllers.s3 import child
from proto.errors import InvalidError
from proto.images.bucket import check_bucket
from proto.objects.storage import Bucket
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


@pytest.mark.parametrize("endpoint", ["", "https://s3.dualstack.eu-west-1.amazonaws.com"])
def test_temporary_key_of_amazon_is_rejected_by_name(endpoint):
    """Also for the bucket of images. The keys of other providers may begin with any letters."""
    words = WORDS | {"access_key": "ASIA" + "X" * 16}
    assert build_target(TargetAccess(url="s3://b/p", **words), None).bucket.access_key
    with pytest.raises(InvalidError, match="needs a session token; temporary keys expire"):
        build_target(TargetAccess(url="s3://b/p", **words | {"endpoint": endpoint}), None)
    with pytest.raises(InvalidError, match="needs a session token" if endpoint else "--endpoint"):
        check_bucket(Bucket(name="images", **words | {"endpoint": endpoint}))


def test_session_token_is_rejected_only_with_the_keys_that_it_belongs_to(monkeypatch, tmp_path):
    """The error does not repeat it."""
    for name in ("ACCESS_KEY_ID", "SECRET_ACCESS_KEY", "SESSION_TOKEN"):
        monkeypatch.setenv(f"AWS_{name}", "hidden")
    with pytest.raises(InvalidError, match="AWS_SESSION_TOKEN is set") as caught:
        read_access("s3://b/p", Flags())
    assert "hidden" not in caught.value.message
    (tmp_path / "secret").write_text("own")
    flags = Flags({"access-key": "AKIA", "secret-key-file": str(tmp_path / "secret")})
    assert read_access("s3://b/p", flags)["SecretKey"] == "own"


@pytest.mark.parametrize(
    ("is_ipv6_only", "endpoint", "proxy", "host"),
    [
        (True, "", "", "shop.s3.dualstack.eu-west-1.amazonaws.com"),
        (False, "", "", "shop.s3.eu-west-1.amazonaws.com"),
        (True, "", "http://[::1]:9", "shop.s3.eu-west-1.amazonaws.com"),
        (True, "https://s3.test", "", "s3.test"),
    ],
)
def test_host_with_only_ipv6_uses_the_dual_stack_endpoint(
    monkeypatch, is_ipv6_only, endpoint, proxy, host
):
    """The request is stopped before it is sent."""
    monkeypatch.setattr(child, "is_ipv6_only", lambda: is_ipv6_only)
    bucket = Bucket(**WORDS | {"endpoint": endpoint, "region": "eu-west-1"})
    client = child._client.__wrapped__(bucket, proxy, 1)

    def stop(request, **_):
        raise LookupError(request.url)

    client.meta.events.register("request-created", stop)
    with pytest.raises(LookupError, match=f"^https://{host}/"):
        client.get_object(Bucket="shop", Key="key")
