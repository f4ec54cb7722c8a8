"""The user's functions that apply commands."""
