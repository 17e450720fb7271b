"""What a node reports about itself in INFO, HELLO and REDRAFT STATUS.  Start with `sections`."""
