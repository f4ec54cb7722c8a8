"""`Simulation`, with its clock, disks, network, processes and clients."""
