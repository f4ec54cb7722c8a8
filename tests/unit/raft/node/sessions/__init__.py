"""Each command is applied once (thesis §6.3)."""
