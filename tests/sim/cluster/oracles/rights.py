"""What the manual allows a caller, from the administrator's commands and their exit codes."""

from collections import defaultdict

_ON_CALL = ("service.list", "service.inspect", "service.logs", "task.")
_FULL_CONTROL = frozenset({"host.access", "grant.create", "collection.create"})
ACCOUNTS = {"alice": "alice", "bob": "bob", "token": "alice", "robot": "robot"}
"""The account of each credential. `token` is narrowed to Restricted Control on /Shared/shop."""


def _is_within(path, collection):
    return f"{path}/".startswith(f"{collection.rstrip('/')}/")


class Rights:
    """Each fact gives rights while it is true. After a failed command it may have either value."""

    def __init__(self):
        self.facts = defaultdict(lambda: {False})
        self.has_withdrawals = False

    def record(self, fact, value, *, has_succeeded=True):
        """Take the effect of a command."""
        self.has_withdrawals |= not value and True in self.facts[fact]
        self.facts[fact] = {value} | (set() if has_succeeded else self.facts[fact])

    def allows(self, judge, caller, action, collection):
        """Tell whether a caller surely (`judge` is `all`) or possibly (`any`) has an action."""
        true, account = (
            {fact for fact, values in self.facts.items() if judge(values)},
            ACCOUNTS[caller],
        )
        if not {("enabled", account), ("valid", caller)} <= true or action == "never":
            return False
        if not action:
            return True
        if caller == "token" and (
            action in _FULL_CONTROL or not _is_within(collection, "/Shared/shop")
        ):
            return False
        teams = {fact[1] for fact in true if fact[0] == "member" and fact[2] == account}
        subjects = {account, *teams, *(team.partition("/")[0] for team in teams)}
        grants = [fact[2:] for fact in true if fact[0] == "grant" and fact[1] in subjects]
        if account != "robot":
            grants.append(("restricted-control", f"/Shared/Private/{account}"))
        roles = {
            "view-only": action.endswith((".list", ".inspect", ".logs", ".explain")),
            "on-call": action.startswith(_ON_CALL) or ("on-call", action) in true,
            "restricted-control": action not in _FULL_CONTROL,
            "full-control": True,
        }
        return any(roles[role] and _is_within(collection, path) for role, path in grants)
