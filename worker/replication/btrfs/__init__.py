"""The btrfs file system of a copy: system calls, space, and send streams."""
