"""The Docker Engine API, served to clients over a unix socket and, between managers, over TLS.

`engine.server.listeners` has the server, and `engine.interfaces.backend` the interface that the
daemon implements. This module imports neither, so that `import engine` loads nothing.
"""
