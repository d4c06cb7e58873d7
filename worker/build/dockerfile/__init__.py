"""From the text of a Dockerfile to a build plan, without I/O; see README.md."""
