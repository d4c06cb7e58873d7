"""Sets up certificate checks in a child process whose libraries create their own TLS contexts.

The settings apply to the whole process, so the daemon must not use this module.
"""

from __future__ import annotations

import os
import ssl
from typing import Any

from proto.system import linux
from proto.system.tlsrules import accept_plain_cas


def configure_trust(ca_pem: str = "") -> None:
    """Have `requests` use the given CAs or the machine's, and accept the same CAs on any Python."""
    paths = ssl.get_default_verify_paths()
    path = paths.cafile or paths.capath
    if ca_pem:
        descriptor = linux.memfd_create("ca")
        os.write(descriptor, ca_pem.encode())
        path = f"/proc/self/fd/{descriptor}"
    if path:
        os.environ["REQUESTS_CA_BUNDLE"] = path

    # Apprise has no way to pass a context.
    wrap_socket = ssl.SSLContext.wrap_socket

    def wrap_leniently(context: ssl.SSLContext, *args: Any, **options: Any) -> ssl.SSLSocket:
        accept_plain_cas(context)
        return wrap_socket(context, *args, **options)

    ssl.SSLContext.wrap_socket = wrap_leniently  # type: ignore[assignment,method-assign]
