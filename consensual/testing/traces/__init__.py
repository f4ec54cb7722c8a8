"""Traces: files with all inputs of the nodes' Raft cores, to replay a run step by step."""
