"""The second tier: our own processes, earlier releases, and the files of the repository."""
