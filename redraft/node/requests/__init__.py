"""The read and write paths, which take client requests to their groups and bring back the replies.

Start with `group_gateway`, and continue with `write_path`, `holds` and `read_path`.
"""
