"""The files of `SQLiteStorage`, and programs that use them."""
