"""Sends the output of containers to log servers: syslog, GELF, fluentd and journald."""
