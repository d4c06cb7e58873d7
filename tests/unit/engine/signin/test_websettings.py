"""A second `web enable` keeps what it does not name."""

from engine.convert.signin import WireWebSpec, complete_web_spec
from proto.objects import WebSettings


def test_hosts_and_certificate_stay_until_others_are_named():
    """One kind of certificate replaces the other."""
    own = WebSettings(hosts=("a",), certificate_pem="chain", key_pem="key")
    kept = WireWebSpec(hosts=("b",), certificate="chain", key="key")
    assert complete_web_spec(WireWebSpec(hosts=("b",)), own) == kept
    issued = WireWebSpec(hosts=("a",), certificate_for="a")
    assert complete_web_spec(WireWebSpec(certificate_for="a"), own) == issued
    assert (
        complete_web_spec(WireWebSpec(), WebSettings(hosts=("a",), certificate_host="a")) == issued
    )
