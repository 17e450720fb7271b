"""The atomic commit protocol as its coordinator runs it: locks, votes, outcomes and recovery."""
