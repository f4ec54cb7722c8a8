"""The exact JSON form of a Python value: encoding, restoring, and checking that nothing is lost."""
