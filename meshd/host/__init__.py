"""Everything that touches the machine: sockets, disks, child processes and users' files."""
