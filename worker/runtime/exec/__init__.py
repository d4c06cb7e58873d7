"""Commands in running containers, and the streams of their processes."""
