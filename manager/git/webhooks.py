"""Verifies the webhooks of git servers.

Source: the manuals of GitHub ("Validating webhook deliveries"), Gitea and GitLab ("Webhooks"), and
Bitbucket ("Manage webhooks").
"""

from __future__ import annotations

import hmac
from collections.abc import Mapping

from proto.deployments.gitwire import SIGNATURE_HEADERS


def is_signed(secret: str, headers: Mapping[str, str], body: bytes) -> bool:
    """Tell whether a request proves that its sender has the secret. GitLab sends that itself."""
    signature = hmac.digest(secret.encode(), body, "sha256").hex()
    named = f"sha256={signature}"
    expected = zip(SIGNATURE_HEADERS, (named, signature, secret, named), strict=True)
    return bool(secret) and any(
        hmac.compare_digest(headers.get(name, "").encode(errors="replace"), value.encode())
        for name, value in expected
    )
