"""The table of `docs/guides/schema-changes.md` as a test: edits that it calls safe are rolled out.

A cell is an edit of a kind of record (`catalogue`), a place for the record (`places`), and the way
in which an unedited command builds it (`versions`). `matrix` lists the cells that the manual
excludes. `python -m tests.integration.edits` runs all cells, and prints their counts.
"""
