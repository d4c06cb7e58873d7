"""The messages by which nodes learn of networks, published ports and proxies."""
