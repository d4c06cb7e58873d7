"""The host's interfaces: system calls, /proc, cgroups, inotify and child processes."""
