"""The login and the flags that a node shares with the tools on its machine, through its data directory."""

from typing import Final

LOCAL_USER: Final = b"redraft-local"
"""The name of each node's built-in administrator, which is not one of the cluster's ACL users."""
LOCAL_LOGIN: Final = "password"
"""The file in the data directory that contains the local administrator's password."""
FLAGS: Final = "flags"
"""The file in the data directory that contains a containerized node's flags, as a JSON object."""
