"""The data structures of one index in memory, which know nothing of replicas or nodes."""
