"""Labs whose hosts are qemu virtual machines with Debian's own kernel and systemd."""
