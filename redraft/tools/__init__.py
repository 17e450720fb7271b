"""Programs that work on a cluster from outside, as its clients."""
