"""The sections of `swarm --help`, and the commands that are never suggested."""

SECTIONS = {
    "Everyday Commands": "up ps logs exec run restart stop start down",
    "Applications": "stack template service container secret config volume network cp port-forward",
    "Web Traffic": "route domain certificate proxy",
    "Images": "build builder image login logout repo registry trust vuln vulndb",
    "Monitoring": "top doctor alert events audit trace simulate system info version",
    "Cluster": "init join join-token leave cluster node update ca unlock unlock-key adopt lab",
    "Backups": "backup backup-key backup-target restore rejoin",
    "Access": "user team org service-account role grant collection access",
    "Sign-in": "web client token totp auth-provider",
    "This Client": "context completion",
}
"""The names of the top commands, by their heading."""

DESTRUCTIVE = frozenset(
    {"down", "kill", "leave", "prune", "purge", "remove", "restore", "rm", "rm-backups", "stop"}
    | {"demote", "drain", "rejoin", "reset", "revoke", "rmi"}
)
"""A typing error must not lead to these."""
