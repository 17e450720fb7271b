"""Runs the `redraft` command as `python -m redraft`."""

from redraft.cli.main import main

if __name__ == "__main__":
    main()
