"""Other callers of a site than its administrator."""

from types import SimpleNamespace

from tests.integration.registry.site import Client
from tests.ui.site import PASSWORD


def signed_in(new_tab, name):
    """Return a tab in which a user has signed in."""
    tab = new_tab()
    tab.sign_in(name, PASSWORD)
    return tab


def token_client(site, token):
    """Return a client of the API and the registry that sends an API token."""
    ca = site.cluster.lab.data / "ca.pem"
    ca.write_text(site.get("/swarm")["TLSInfo"]["TrustRoot"])
    port = SimpleNamespace(
        cluster=site.cluster, ca=ca, host=lambda name: site.origin(name).removeprefix("https://")
    )
    return Client(port, "m1", f"Bearer {token}")
