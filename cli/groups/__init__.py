"""Each feature's part of the table of commands in `cli.main`."""
