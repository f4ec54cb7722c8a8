"""Queries, watches and conditions."""
