"""The program `swarm`: finds and runs the command, and turns errors into messages and exit codes.

A user never sees a traceback. For an error of `proto.errors` the program prints the message. The
exit code is 130 after an interrupt, and 141 if the reader of the output has ended, which is how a
shell reports SIGPIPE. For a bug the program asks the user to report it; SWARM_DEBUG=1 shows the
traceback.
"""

from __future__ import annotations

import errno
import functools
import os
import sys
from typing import TYPE_CHECKING

from cli.dispatch import dispatch
from cli.errors import CommandError
from cli.groups.access import ACCESS_GROUPS, ACCESS_TABLES
from cli.program import Entry, declare_command
from proto.errors import SwarmError
from proto.late import LateName
from proto.text import printable_lines, system_reason

if TYPE_CHECKING:
    import cli.commands.backups.backup
    import cli.commands.clusters.ca
    import cli.commands.clusters.cluster
    import cli.commands.clusters.web
    import cli.commands.completion
    import cli.commands.containers.container
    import cli.commands.containers.forward
    import cli.commands.file
    import cli.commands.images.build
    import cli.commands.images.builder
    import cli.commands.images.image
    import cli.commands.images.login
    import cli.commands.images.retention
    import cli.commands.images.store
    import cli.commands.monitoring.audit
    import cli.commands.monitoring.diskusage
    import cli.commands.monitoring.doctor
    import cli.commands.monitoring.events
    import cli.commands.monitoring.system
    import cli.commands.network
    import cli.commands.nodes.node
    import cli.commands.nodes.reboot
    import cli.commands.nodes.stats
    import cli.commands.project.copy
    import cli.commands.project.down
    import cli.commands.project.execute
    import cli.commands.project.lifecycle
    import cli.commands.project.logs
    import cli.commands.project.ps
    import cli.commands.project.run
    import cli.commands.replication.stacks
    import cli.commands.services.create
    import cli.commands.services.explain
    import cli.commands.services.history
    import cli.commands.services.logs
    import cli.commands.services.moving
    import cli.commands.services.runs
    import cli.commands.services.service
    import cli.commands.services.simulate
    import cli.commands.setup.adopt
    import cli.commands.setup.cluster_up
    import cli.commands.setup.lab
    import cli.commands.signin.auth_provider
    import cli.commands.signin.client
    import cli.commands.signin.context
    import cli.commands.signin.context_login
    import cli.commands.signin.factors
    import cli.commands.signin.token
    import cli.commands.stacks.move
    import cli.commands.stacks.revisions
    import cli.commands.stacks.stack
    import cli.commands.volume
    import cli.commands.volumetrash
    import cli.top.command
else:
    cli = LateName("cli")

INTERRUPTED_EXIT_CODE = 130
PIPE_EXIT_CODE = 141

_BUILD = declare_command(cli.commands.images.build.BUILD, "Build an image from a Dockerfile")

_BASIC_TABLES: dict[str, dict[str, Entry]] = {
    **ACCESS_TABLES,
    "swarm": {
        **ACCESS_GROUPS,
        "ca": declare_command(cli.commands.clusters.ca.CA, "Display and rotate the root CA"),
        "init": declare_command(cli.commands.clusters.cluster.INIT, "Initialize a swarm"),
        "join": declare_command(
            cli.commands.clusters.cluster.JOIN, "Join a swarm as a node and/or manager"
        ),
        "join-token": declare_command(
            cli.commands.clusters.cluster.JOIN_TOKEN, "Manage join tokens"
        ),
        "leave": declare_command(cli.commands.clusters.cluster.LEAVE, "Leave the swarm"),
        "update": declare_command(cli.commands.clusters.cluster.UPDATE, "Update the swarm"),
        "unlock": declare_command(cli.commands.clusters.cluster.UNLOCK, "Unlock swarm"),
        "unlock-key": declare_command(
            cli.commands.clusters.cluster.UNLOCK_KEY, "Manage the unlock key"
        ),
        "adopt": declare_command(
            cli.commands.setup.adopt.ADOPT, "Migrate services from a Docker Swarm to this swarm"
        ),
        "doctor": declare_command(
            cli.commands.monitoring.doctor.DOCTOR, "Diagnose problems on this node and in the swarm"
        ),
        "audit": declare_command(
            cli.commands.monitoring.audit.AUDIT, "Show who did what in the swarm"
        ),
        "backup": declare_command(
            cli.commands.backups.backup.BACKUP, "Back up the swarm's state to an encrypted file"
        ),
        "backup-key": declare_command(
            cli.commands.backups.backup.BACKUP_KEY, "Create a key pair for encrypting backups"
        ),
        "restore": declare_command(
            cli.commands.backups.backup.RESTORE, "Restore a swarm from a backup"
        ),
        "rejoin": declare_command(
            cli.commands.backups.backup.REJOIN, "Change this node's addresses, or find its managers"
        ),
        "up": declare_command(cli.commands.stacks.stack.UP, "Build and deploy a Compose project"),
        "ps": declare_command(cli.commands.project.ps.PS, "Show the state of a project's services"),
        "logs": declare_command(
            cli.commands.project.logs.LOGS, "Show the logs of a project's services"
        ),
        "restart": declare_command(
            cli.commands.project.lifecycle.RESTART, "Restart a project's services"
        ),
        "run": declare_command(
            cli.commands.project.run.RUN, "Run a one-off command in a new task of a service"
        ),
        "stop": declare_command(cli.commands.project.lifecycle.STOP, "Stop a project's services"),
        "start": declare_command(
            cli.commands.project.lifecycle.START, "Start a project's stopped services"
        ),
        "down": declare_command(
            cli.commands.project.down.DOWN, "Remove a project's stack, and keep its data"
        ),
        "build": _BUILD,
        "builder": Entry("", "builder", "Manage the build cache"),
        "node": Entry("", "node", "Manage Swarm nodes"),
        "service": Entry("", "service", "Manage Swarm services"),
        "stack": Entry("", "stack", "Manage Swarm stacks"),
        "template": Entry("", "template", "Get applications from a catalog"),
        "network": Entry("", "network", "Manage networks"),
        "secret": Entry("", "secret", "Manage Swarm secrets"),
        "config": Entry("", "config", "Manage Swarm configs"),
        "image": Entry("", "image", "Manage images"),
        "container": Entry("", "container", "Manage the standalone containers of any node"),
        "volume": Entry("", "volume", "Manage volumes"),
        "completion": declare_command(
            cli.commands.completion.COMPLETION, "Print the completion script for a shell"
        ),
        "__complete": declare_command(
            cli.commands.completion.COMPLETE, "Complete a word", hidden=True
        ),
        "client": Entry("", "client", "Manage client certificates for remote access"),
        "cluster": Entry("", "cluster", "Set up a swarm on remote machines"),
        "context": Entry("", "context", "Manage contexts"),
        "web": Entry("", "web", "Manage the HTTPS port at which users sign in"),
        "token": Entry("", "token", "Manage API tokens"),
        "totp": Entry("", "totp", "Manage the second factor for signing in"),
        "auth-provider": Entry("", "auth-provider", "Manage OIDC and LDAP identity providers"),
        "cp": declare_command(
            cli.commands.project.copy.CP, "Copy files between this machine and a running task"
        ),
        "exec": declare_command(
            cli.commands.project.execute.EXEC, "Execute a command in a running task on any node"
        ),
        "port-forward": declare_command(
            cli.commands.containers.forward.PORT_FORWARD, "Forward local ports to a running task"
        ),
        "lab": Entry("", "lab", "Run a multi-node test swarm on this machine"),
        "simulate": declare_command(
            cli.commands.services.simulate.SIMULATE,
            "Simulate the effect of a change or a node failure",
        ),
        "top": declare_command(
            cli.top.command.TOP, "Monitor and manage the swarm in a terminal UI"
        ),
        "trace": declare_command(
            cli.commands.monitoring.doctor.TRACE,
            "Trace a connection from a service to a host and port",
        ),
        "login": declare_command(cli.commands.images.login.LOGIN, "Authenticate to a registry"),
        "logout": declare_command(cli.commands.images.login.LOGOUT, "Log out from a registry"),
        "events": declare_command(
            cli.commands.monitoring.events.EVENTS, "Get real time events from the server"
        ),
        "info": declare_command(
            cli.commands.monitoring.system.INFO, "Display system-wide information"
        ),
        "version": declare_command(
            cli.commands.monitoring.system.VERSION, "Show the version information"
        ),
        "system": Entry("", "system", "Show the disk usage of nodes"),
    },
    "system": {
        "df": declare_command(
            cli.commands.monitoring.diskusage.USAGE, "Show what takes the space on nodes"
        ),
        "dial-stdio": declare_command(
            cli.commands.monitoring.system.DIAL_STDIO,
            "Proxy standard input and output to the daemon",
        ),
    },
    "node": {
        "demote": declare_command(
            cli.commands.nodes.node.DEMOTE, "Demote one or more nodes from manager in the swarm"
        ),
        "drain": declare_command(
            cli.commands.nodes.node.DRAIN, "Drain one or more nodes of their tasks"
        ),
        "explain": declare_command(
            cli.commands.services.explain.NODE, "Show which services can be scheduled on a node"
        ),
        "inspect": declare_command(
            cli.commands.nodes.node.INSPECT, "Display detailed information on one or more nodes"
        ),
        "ls": declare_command(cli.commands.nodes.node.LIST, "List nodes in the swarm"),
        "list": declare_command(
            cli.commands.nodes.node.LIST, "List nodes in the swarm", hidden=True
        ),
        "reboot": declare_command(
            cli.commands.nodes.reboot.REBOOT, "Reboot nodes in turn, or follow their reboot"
        ),
        "promote": declare_command(
            cli.commands.nodes.node.PROMOTE, "Promote one or more nodes to manager in the swarm"
        ),
        "ps": declare_command(
            cli.commands.nodes.node.TASKS, "List tasks running on one or more nodes"
        ),
        "rm": declare_command(
            cli.commands.nodes.node.REMOVE, "Remove one or more nodes from the swarm"
        ),
        "remove": declare_command(
            cli.commands.nodes.node.REMOVE, "Remove one or more nodes from the swarm", hidden=True
        ),
        "stats": declare_command(
            cli.commands.nodes.stats.STATS, "Show what nodes use, or the history of one node"
        ),
        "update": declare_command(cli.commands.nodes.node.UPDATE, "Update a node"),
    },
    "service": {
        "create": declare_command(cli.commands.services.create.CREATE, "Create a new service"),
        "explain": declare_command(
            cli.commands.services.explain.SERVICE,
            "Explain pending tasks and where the next one would run",
        ),
        "history": declare_command(
            cli.commands.services.history.HISTORY,
            "List the versions a service can be rolled back to",
        ),
        "inspect": declare_command(
            cli.commands.services.service.INSPECT, "Display detailed information on services"
        ),
        "logs": declare_command(
            cli.commands.services.logs.LOGS, "Fetch the logs of a service or task"
        ),
        "ls": declare_command(cli.commands.services.service.LIST, "List services"),
        "list": declare_command(cli.commands.services.service.LIST, "List services", hidden=True),
        "ps": declare_command(
            cli.commands.services.service.TASKS, "List the tasks of one or more services"
        ),
        "rm": declare_command(cli.commands.services.service.REMOVE, "Remove one or more services"),
        "remove": declare_command(
            cli.commands.services.service.REMOVE, "Remove one or more services", hidden=True
        ),
        "rebalance": declare_command(
            cli.commands.services.moving.REBALANCE, "Rebalance the tasks of services across nodes"
        ),
        "restart": declare_command(
            cli.commands.services.create.RESTART, "Restart services by replacing their tasks"
        ),
        "rollback": declare_command(
            cli.commands.services.service.ROLLBACK, "Revert changes to a service's configuration"
        ),
        "runs": declare_command(
            cli.commands.services.runs.RUNS, "List the runs of a scheduled job"
        ),
        "scale": declare_command(
            cli.commands.services.service.SCALE, "Scale one or multiple replicated services"
        ),
        "start": declare_command(
            cli.commands.services.moving.START, "Start one or more stopped services"
        ),
        "stop": declare_command(
            cli.commands.services.moving.STOP, "Stop one or more services without removing them"
        ),
        "update": declare_command(cli.commands.services.create.UPDATE, "Update a service"),
    },
    "network": {
        "connect": declare_command(
            cli.commands.network.CONNECT, "Connect a container to a network"
        ),
        "create": declare_command(cli.commands.network.CREATE, "Create a network"),
        "disconnect": declare_command(
            cli.commands.network.DISCONNECT, "Disconnect a container from a network"
        ),
        "doctor": declare_command(
            cli.commands.monitoring.doctor.NETWORKS, "Diagnose problems with overlay networks"
        ),
        "inspect": declare_command(
            cli.commands.network.INSPECT, "Display detailed information on networks"
        ),
        "ls": declare_command(cli.commands.network.LIST, "List networks"),
        "list": declare_command(cli.commands.network.LIST, "List networks", hidden=True),
        "prune": declare_command(cli.commands.network.PRUNE, "Remove all unused networks"),
        "rm": declare_command(cli.commands.network.REMOVE, "Remove one or more networks"),
        "remove": declare_command(
            cli.commands.network.REMOVE, "Remove one or more networks", hidden=True
        ),
    },
    "client": {
        "create": declare_command(
            cli.commands.signin.client.CREATE, "Issue a client certificate for remote access"
        ),
        "ls": declare_command(cli.commands.signin.client.LIST, "List client certificates"),
        "list": declare_command(
            cli.commands.signin.client.LIST, "List client certificates", hidden=True
        ),
        "revoke": declare_command(
            cli.commands.signin.client.REVOKE, "Revoke the certificates of one or more clients"
        ),
    },
    "cluster": {
        "up": declare_command(
            cli.commands.setup.cluster_up.UP, "Install over SSH, create a swarm and deploy a stack"
        ),
    },
    "context": {
        "create": declare_command(cli.commands.signin.context.CREATE, "Create a context"),
        "export": declare_command(
            cli.commands.signin.context.EXPORT, "Export a context to a tar archive"
        ),
        "import": declare_command(
            cli.commands.signin.context.IMPORT, "Import a context from a tar or zip file"
        ),
        "inspect": declare_command(
            cli.commands.signin.context.INSPECT, "Display detailed information on contexts"
        ),
        "login": declare_command(
            cli.commands.signin.context_login.LOGIN, "Sign in, and create a context"
        ),
        "logout": declare_command(
            cli.commands.signin.context_login.LOGOUT, "Sign out, and remove the context"
        ),
        "ls": declare_command(cli.commands.signin.context.LIST, "List contexts"),
        "list": declare_command(cli.commands.signin.context.LIST, "List contexts", hidden=True),
        "rm": declare_command(cli.commands.signin.context.REMOVE, "Remove one or more contexts"),
        "remove": declare_command(
            cli.commands.signin.context.REMOVE, "Remove one or more contexts", hidden=True
        ),
        "show": declare_command(
            cli.commands.signin.context.SHOW, "Print the name of the current context"
        ),
        "update": declare_command(cli.commands.signin.context.UPDATE, "Update a context"),
        "use": declare_command(cli.commands.signin.context.USE, "Set the current context"),
    },
    "web": {
        "disable": declare_command(cli.commands.clusters.web.DISABLE, "Close the HTTPS port"),
        "enable": declare_command(
            cli.commands.clusters.web.ENABLE, "Open the HTTPS port on all managers, or change it"
        ),
        "inspect": declare_command(
            cli.commands.clusters.web.INSPECT, "Show the HTTPS port and the fingerprint of its CA"
        ),
    },
    "token": {
        "create": declare_command(cli.commands.signin.token.CREATE, "Create an API token"),
        "ls": declare_command(cli.commands.signin.token.LIST, "List API tokens"),
        "list": declare_command(cli.commands.signin.token.LIST, "List API tokens", hidden=True),
        "rm": declare_command(cli.commands.signin.token.REMOVE, "Revoke one or more API tokens"),
        "remove": declare_command(
            cli.commands.signin.token.REMOVE, "Revoke one or more API tokens", hidden=True
        ),
    },
    "totp": {
        "confirm": declare_command(
            cli.commands.signin.factors.CONFIRM, "Confirm your new TOTP key with a code"
        ),
        "disable": declare_command(cli.commands.signin.factors.DISABLE, "Remove your TOTP key"),
        "enable": declare_command(
            cli.commands.signin.factors.ENABLE, "Create a TOTP key for your authenticator app"
        ),
        "reset": declare_command(
            cli.commands.signin.factors.RESET, "Remove the TOTP key of one or more users"
        ),
    },
    "auth-provider": {
        "create": declare_command(
            cli.commands.signin.auth_provider.CREATE, "Add an identity provider"
        ),
        "inspect": declare_command(
            cli.commands.signin.auth_provider.INSPECT, "Display detailed information on providers"
        ),
        "ls": declare_command(cli.commands.signin.auth_provider.LIST, "List identity providers"),
        "list": declare_command(
            cli.commands.signin.auth_provider.LIST, "List identity providers", hidden=True
        ),
        "rm": declare_command(
            cli.commands.signin.auth_provider.REMOVE, "Remove one or more identity providers"
        ),
        "remove": declare_command(
            cli.commands.signin.auth_provider.REMOVE,
            "Remove one or more identity providers",
            hidden=True,
        ),
        "update": declare_command(
            cli.commands.signin.auth_provider.UPDATE, "Update an identity provider"
        ),
    },
    "container": {
        "create": declare_command(cli.commands.containers.container.CREATE, "Create a container"),
        "inspect": declare_command(
            cli.commands.containers.container.INSPECT, "Display detailed information on containers"
        ),
        "logs": declare_command(
            cli.commands.containers.container.LOGS, "Fetch the logs of a container"
        ),
        "ls": declare_command(cli.commands.containers.container.LIST, "List containers"),
        "list": declare_command(
            cli.commands.containers.container.LIST, "List containers", hidden=True
        ),
        "prune": declare_command(
            cli.commands.containers.container.PRUNE, "Remove all stopped containers"
        ),
        "restart": declare_command(
            cli.commands.containers.container.RESTART, "Restart one or more containers"
        ),
        "rm": declare_command(
            cli.commands.containers.container.REMOVE, "Remove one or more containers"
        ),
        "remove": declare_command(
            cli.commands.containers.container.REMOVE, "Remove one or more containers", hidden=True
        ),
        "run": declare_command(
            cli.commands.containers.container.RUN,
            "Create a container and start it in the background",
        ),
        "start": declare_command(
            cli.commands.containers.container.START, "Start one or more containers"
        ),
        "stop": declare_command(
            cli.commands.containers.container.STOP, "Stop one or more containers"
        ),
    },
    "volume": {
        "create": declare_command(cli.commands.volume.CREATE, "Create a volume"),
        "inspect": declare_command(
            cli.commands.volume.INSPECT, "Display detailed information on volumes"
        ),
        "ls": declare_command(cli.commands.volume.LIST, "List volumes"),
        "list": declare_command(cli.commands.volume.LIST, "List volumes", hidden=True),
        "prune": declare_command(cli.commands.volume.PRUNE, "Remove unused local volumes"),
        "rm": declare_command(cli.commands.volume.REMOVE, "Remove one or more volumes"),
        "update": declare_command(
            cli.commands.volume.UPDATE, "Change the collection or options of volumes"
        ),
        "remove": declare_command(
            cli.commands.volume.REMOVE, "Remove one or more volumes", hidden=True
        ),
        "trash": Entry("", "volume trash", "Restore or purge removed volumes"),
    },
    "volume trash": {
        "ls": declare_command(cli.commands.volumetrash.LIST, "List removed volumes"),
        "list": declare_command(cli.commands.volumetrash.LIST, "List removed volumes", hidden=True),
        "purge": declare_command(cli.commands.volumetrash.PURGE, "Delete removed volumes for good"),
        "restore": declare_command(cli.commands.volumetrash.RESTORE, "Take a removal back"),
    },
    "stack": {
        "config": declare_command(
            cli.commands.stacks.stack.CONFIG, "Output the final configuration, after merges"
        ),
        "deploy": declare_command(
            cli.commands.stacks.stack.DEPLOY, "Deploy a new stack or update an existing stack"
        ),
        "diff": declare_command(
            cli.commands.stacks.revisions.DIFF, "Show what has changed in a stack since a revision"
        ),
        "history": declare_command(
            cli.commands.stacks.revisions.HISTORY, "List the revisions of a stack"
        ),
        "move": declare_command(
            cli.commands.stacks.move.MOVE, "Hand a stack and its data to another collection"
        ),
        "rollback": declare_command(
            cli.commands.stacks.revisions.ROLLBACK, "Roll a stack back to an earlier revision"
        ),
        "up": declare_command(
            cli.commands.stacks.stack.DEPLOY,
            "Deploy a new stack or update an existing one",
            hidden=True,
        ),
        "replicate": declare_command(
            cli.commands.replication.stacks.REPLICATE, "Let a stack survive the loss of a node"
        ),
        "ls": declare_command(cli.commands.stacks.stack.LIST, "List stacks"),
        "list": declare_command(cli.commands.stacks.stack.LIST, "List stacks", hidden=True),
        "ps": declare_command(cli.commands.stacks.stack.TASKS, "List the tasks in the stack"),
        "rm": declare_command(cli.commands.stacks.stack.REMOVE, "Remove one or more stacks"),
        "remove": declare_command(
            cli.commands.stacks.stack.REMOVE, "Remove one or more stacks", hidden=True
        ),
        "down": declare_command(
            cli.commands.stacks.stack.REMOVE, "Remove one or more stacks", hidden=True
        ),
        "services": declare_command(
            cli.commands.stacks.stack.SERVICES, "List the services in the stack"
        ),
    },
    "secret": {
        "create": declare_command(
            cli.commands.file.SECRET_CREATE, "Create a secret from a file or STDIN"
        ),
        "inspect": declare_command(
            cli.commands.file.SECRET_INSPECT, "Display detailed information on secrets"
        ),
        "ls": declare_command(cli.commands.file.SECRET_LIST, "List secrets"),
        "list": declare_command(cli.commands.file.SECRET_LIST, "List secrets", hidden=True),
        "rm": declare_command(cli.commands.file.SECRET_REMOVE, "Remove one or more secrets"),
        "remove": declare_command(
            cli.commands.file.SECRET_REMOVE, "Remove one or more secrets", hidden=True
        ),
        "rollback": declare_command(
            cli.commands.file.SECRET_ROLLBACK, "Roll back to the previous version"
        ),
        "update": declare_command(
            cli.commands.file.SECRET_UPDATE, "Update the content of a secret and its services"
        ),
    },
    "config": {
        "create": declare_command(
            cli.commands.file.CONFIG_CREATE, "Create a config from a file or STDIN"
        ),
        "inspect": declare_command(
            cli.commands.file.CONFIG_INSPECT, "Display detailed information on configs"
        ),
        "ls": declare_command(cli.commands.file.CONFIG_LIST, "List configs"),
        "list": declare_command(cli.commands.file.CONFIG_LIST, "List configs", hidden=True),
        "rm": declare_command(cli.commands.file.CONFIG_REMOVE, "Remove one or more configs"),
        "remove": declare_command(
            cli.commands.file.CONFIG_REMOVE, "Remove one or more configs", hidden=True
        ),
        "rollback": declare_command(
            cli.commands.file.CONFIG_ROLLBACK, "Roll back to the previous version"
        ),
        "update": declare_command(
            cli.commands.file.CONFIG_UPDATE, "Update the content of a config and its services"
        ),
    },
    "builder": {
        "build": _BUILD,
        "du": declare_command(
            cli.commands.images.builder.USAGE, "Show the disk usage of the build cache"
        ),
        "prune": declare_command(cli.commands.images.builder.PRUNE, "Remove build cache"),
    },
    "image": {
        "build": _BUILD,
        "history": declare_command(
            cli.commands.images.image.HISTORY, "Show the history of an image"
        ),
        "import": declare_command(
            cli.commands.images.image.IMPORT, "Import a tarball to create a filesystem image"
        ),
        "inspect": declare_command(
            cli.commands.images.image.INSPECT, "Display detailed information on one or more images"
        ),
        "load": declare_command(
            cli.commands.images.image.LOAD, "Load an image from a tar archive or STDIN"
        ),
        "ls": declare_command(cli.commands.images.image.LIST, "List images"),
        "list": declare_command(cli.commands.images.image.LIST, "List images", hidden=True),
        "prune": declare_command(cli.commands.images.image.PRUNE, "Remove unused images"),
        "move": declare_command(
            cli.commands.images.store.MOVE, "Move images to another collection"
        ),
        "publish": declare_command(
            cli.commands.images.store.PUBLISH, "Put images into the cluster's store"
        ),
        "pull": declare_command(
            cli.commands.images.image.PULL, "Download an image from a registry"
        ),
        "push": declare_command(cli.commands.images.image.PUSH, "Upload an image to a registry"),
        "retention": Entry("", "image retention", "Manage how long the store keeps names"),
        "rm": declare_command(cli.commands.images.image.REMOVE, "Remove one or more images"),
        "remove": declare_command(
            cli.commands.images.image.REMOVE, "Remove one or more images", hidden=True
        ),
        "save": declare_command(
            cli.commands.images.image.SAVE, "Save one or more images to a tar archive"
        ),
        "tag": declare_command(
            cli.commands.images.image.TAG, "Create a tag TARGET_IMAGE that refers to SOURCE_IMAGE"
        ),
    },
    "image retention": {
        "ls": declare_command(cli.commands.images.retention.LIST, "List the retention rules"),
        "list": declare_command(cli.commands.images.retention.LIST, "List the rules", hidden=True),
        "set": declare_command(cli.commands.images.retention.SET, "Replace the retention rules"),
    },
    "lab": {
        "up": declare_command(
            cli.commands.setup.lab.UP, "Create a swarm of simulated hosts on this machine"
        ),
        "ls": declare_command(cli.commands.setup.lab.LIST, "List the hosts"),
        "list": declare_command(cli.commands.setup.lab.LIST, "List the hosts", hidden=True),
        "exec": declare_command(cli.commands.setup.lab.EXEC, "Run a command on a host"),
        "shell": declare_command(cli.commands.setup.lab.SHELL, "Start a shell on a host"),
        "logs": declare_command(cli.commands.setup.lab.LOGS, "Show the log of a host's daemon"),
        "kill": declare_command(
            cli.commands.setup.lab.KILL, "Power off hosts, or kill their daemons"
        ),
        "start": declare_command(
            cli.commands.setup.lab.START, "Start hosts or daemons that were killed"
        ),
        "reboot": declare_command(cli.commands.setup.lab.REBOOT, "Reboot hosts cleanly"),
        "cut": declare_command(
            cli.commands.setup.lab.CUT, "Drop all traffic between a host and others (default all)"
        ),
        "heal": declare_command(
            cli.commands.setup.lab.HEAL, "Restore traffic that was cut (default all)"
        ),
        "down": declare_command(cli.commands.setup.lab.DOWN, "Remove a lab and all its files"),
    },
}
"""The commands by group and name, apart from those that `_load_tables` adds."""

TABLES: dict[str, dict[str, Entry]]
"""All commands by group and name, each with its module and its summary; loaded at first use."""


@functools.cache
def _load_tables() -> dict[str, dict[str, Entry]]:
    from cli.groups import alerts, backups, git, proxy, replication, repo, scanning, storage, trust  # noqa: PLC0415 -- see `dispatch`

    tables = {group: dict(entries) for group, entries in _BASIC_TABLES.items()}
    for feature in (alerts, backups, git, proxy, replication, repo, scanning, storage, trust):
        for group, entries in feature.TABLES.items():
            assert entries.keys().isdisjoint(tables.get(group, ()))
            tables.setdefault(group, {}).update(entries)
    return tables


def __getattr__(name: str) -> dict[str, dict[str, Entry]]:
    if name != "TABLES":
        raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
    return _load_tables()


def run(arguments: list[str] | None = None) -> int:
    """Run a command line; return the exit code."""
    try:
        dispatch(sys.argv[1:] if arguments is None else arguments, _BASIC_TABLES, _load_tables)
        sys.stdout.flush()
    except SwarmError as error:
        return _report(error.message, error.exit_code if isinstance(error, CommandError) else 1)
    except KeyboardInterrupt, EOFError:
        sys.stderr.write("\n")
        return INTERRUPTED_EXIT_CODE
    except BrokenPipeError:
        _discard_output()
        return PIPE_EXIT_CODE
    except Exception as error:  # the top: a bug must not show a traceback to a user
        if os.environ.get("SWARM_DEBUG"):
            raise
        return _report(_unexpected(error), 1)
    return 0


def _unexpected(error: Exception) -> str:
    if isinstance(error, OSError) and error.filename:
        # A file of the user that cannot be looked at, such as one in somebody else's directory.
        return f"{os.fsdecode(error.filename)}: {system_reason(error)}"
    if isinstance(error, OSError) and error.errno in {errno.ENOSPC, errno.EDQUOT}:
        return f"swarm: the output is incomplete: {system_reason(error)}"
    message = f"swarm: internal error: {type(error).__name__}: {error}"
    return f"{message}\nPlease report it with the output of SWARM_DEBUG=1 swarm …"


def _report(message: str, code: int) -> int:
    try:
        sys.stdout.flush()
    except OSError:
        _discard_output()
    if message:
        sys.stderr.write(printable_lines(message) + "\n")
    return code


def _discard_output() -> None:
    """Discard the rest of the output, since Python would fail to flush it at the end."""
    os.dup2(os.open(os.devnull, os.O_WRONLY), sys.stdout.fileno())


def main() -> None:
    """Run as the program `swarm`."""
    for name, mode in (("stdin", "r"), ("stdout", "w"), ("stderr", "w")):
        if getattr(sys, name) is None:  # It is closed, and a connection must not get its number.
            setattr(sys, name, open(os.devnull, mode))  # noqa: PTH123, SIM115 -- until the exit
    for stream in (sys.stdout, sys.stderr):
        if hasattr(stream, "reconfigure"):
            # A character that the terminal cannot show is replaced, so that it causes no error.
            stream.reconfigure(errors="replace")
    code = run()
    try:
        sys.stdout.flush()
    except BrokenPipeError:
        code = PIPE_EXIT_CODE
    sys.stderr.flush()
    # Skip Python's normal shutdown, which takes 7 of a command's 70 ms and does nothing useful
    # here.
    os._exit(code)
