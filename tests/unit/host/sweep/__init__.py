"""Runs fixed scenarios many times, each time with one cancellation or one failing part."""
