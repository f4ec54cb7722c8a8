"""`serve`: runs a node as a process. Only here does the library configure a process."""
