"""Tokens, TLS, and requests that have neither."""
