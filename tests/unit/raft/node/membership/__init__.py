"""How clusters form, and how their members change."""
