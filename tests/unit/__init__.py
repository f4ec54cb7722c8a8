"""The first tier: fast tests in one process. Its folders mirror the package."""
