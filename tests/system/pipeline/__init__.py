"""Producers outrun a pipeline of queues, on nodes with little memory."""
