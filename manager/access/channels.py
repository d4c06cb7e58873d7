"""An alert channel gets messages only while its author could add it. Pure."""

from __future__ import annotations

from manager.access.resolve import rights_of_account
from manager.store import View
from proto.objects import AlertChannel


def explain_suspension(view: View, channel: AlertChannel) -> str:
    """Say why a channel gets nothing, as it may lead to somebody who has left; "" if it does."""
    if not channel.reader_id:
        return ""
    account = view.accounts.get(channel.reader_id)
    if account is None:
        reason = "was removed"
    elif account.is_disabled or account.is_withdrawn:
        reason = "is disabled"
    elif not rights_of_account(view, account).allows("channel.create", channel.collection):
        reason = f"may no longer add channels to {channel.collection}"
    else:
        return ""
    return f"its author {channel.author} {reason}"


def list_active(view: View) -> list[AlertChannel]:
    """Return the channels that are not suspended."""
    return [row for row in view.table(AlertChannel) if not explain_suspension(view, row)]
