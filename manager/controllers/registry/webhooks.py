"""Calls the webhook of a repository."""

from __future__ import annotations

import msgspec

from gotext.timestamps import rfc3339
from manager.access.channels import explain_webhook_suspension
from manager.control.registry.targets import check_allowed
from manager.controllers.webhook import build_headers, call_url
from manager.store import View
from proto.errors import DeniedError
from proto.objects import Delivery


async def call_webhook(view: View, delivery: Delivery) -> None:
    """Post a delivery, if its webhook still exists.

    Raises:
        DeniedError: it is suspended, or its target is no longer allowed.
        UnavailableError: the target has not accepted it.
    """
    repository, settings = view.repositories.get(delivery.repository), view.registry_settings
    webhooks = () if repository is None else repository.webhooks
    webhook = next((row for row in webhooks if row.id == delivery.webhook_id), None)
    if repository is None or webhook is None:
        return
    if reason := explain_webhook_suspension(view, repository, webhook):
        raise DeniedError(reason)
    check_allowed(webhook.url, settings.webhook_targets)
    event = {"id": delivery.id, "time": rfc3339(delivery.created_at)}
    names = ("action", "repository", "tag", "digest", "actor")
    body = msgspec.json.encode(event | {name: getattr(delivery, name) for name in names})
    await call_url(
        webhook.url,
        body,
        build_headers(delivery.id, body, webhook.secret),
        ca_pem=settings.webhook_ca_pem,
        trust_advice="see swarm repo webhook allow --ca",
    )
