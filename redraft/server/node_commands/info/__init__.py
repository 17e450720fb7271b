"""What a node says about itself: INFO, REDRAFT STATUS, its version, and whether it is a cluster."""
