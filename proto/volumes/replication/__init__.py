"""What managers, nodes and clients share about replicated volumes."""
