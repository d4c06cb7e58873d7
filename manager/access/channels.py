"""An alert channel or a webhook gets messages only while its author could add it. Pure."""

from __future__ import annotations

from manager.access.resolve import rights_of_account
from manager.store import View
from proto.objects import AlertChannel, Repository, Webhook


def explain_suspension(view: View, channel: AlertChannel) -> str:
    """Say why a channel gets nothing, as it may lead to somebody who has left; "" if it does."""
    path = channel.collection
    loss = _explain_loss(view, channel.reader_id, "channel.create", path, f"channels to {path}")
    return loss and f"its author {channel.author} {loss}"


def explain_webhook_suspension(view: View, repository: Repository, webhook: Webhook) -> str:
    """Say the same of a repository's webhook."""
    what = f"webhooks to {repository.id}"
    loss = _explain_loss(view, webhook.author_id, "repo.update", repository.collection, what)
    return loss and f"its author {webhook.author} {loss}"


def _explain_loss(view: View, account_id: str, action: str, collection: str, what: str) -> str:
    if not account_id:
        return ""
    account = view.accounts.get(account_id)
    if account is None:
        return "was removed"
    if account.is_disabled or account.is_withdrawn:
        return "is disabled"
    is_allowed = rights_of_account(view, account).allows(action, collection)
    return "" if is_allowed else f"may no longer add {what}"


def list_active(view: View) -> list[AlertChannel]:
    """Return the channels that are not suspended."""
    return [row for row in view.table(AlertChannel) if not explain_suspension(view, row)]
