"""A pipeline of three queues, and its processes."""
