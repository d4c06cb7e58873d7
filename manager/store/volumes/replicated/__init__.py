"""The rows of replicated volumes; `manager.replication` decides about their copies."""
