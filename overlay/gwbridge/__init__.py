"""The node's NAT bridge `gwbr`: its addresses, links and nftables rules."""
