"""Checks and converts the user's arguments, warns of mistakes in their code, and hides secrets."""
