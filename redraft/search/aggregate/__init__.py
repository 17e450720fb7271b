"""FT.AGGREGATE, which runs at the client's node on the hits of one selection."""
