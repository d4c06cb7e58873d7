"""Overlay networks in the kernel: their VXLAN devices, forwarding entries and rules."""
