"""What clients and other nodes ask of a coordinator, and the outcomes that they get."""
