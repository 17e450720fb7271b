"""Generated users and commands for the tests of permissions."""
