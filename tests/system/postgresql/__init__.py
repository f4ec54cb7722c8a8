"""PostgreSQL with Patroni on three hosts: no acknowledged row is lost. See `__main__`."""
