"""Clusters of real processes: signals, full disks, cut networks, wrong clocks and containers."""
