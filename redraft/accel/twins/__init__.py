"""The longer twins: Python that specifies a C file, and replaces it if there is no C extension."""
