"""Front ends in the process of the test, and their clients."""
