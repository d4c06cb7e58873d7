"""The kernel's interfaces: netlink, nftables and network namespaces."""
