"""Tests of `Cron`. The docstring of `Cron.run` has its rules."""
