"""Real servers as the sources of imports and as replicas."""
