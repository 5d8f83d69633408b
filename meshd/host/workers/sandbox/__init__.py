"""Confines commands, ONNX models and WebAssembly modules, without needing root.

Read `policy.py` first, then `confinement.py`.

| file                 | purpose                                                                 |
|----------------------|-------------------------------------------------------------------------|
| `policy.py`          | decides, in the daemon, what each process may reach at each level       |
| `support.py`         | finds out which mechanisms this machine's kernel offers                 |
| `shares.py`          | checks the folders and devices that the setting `share` gives programs  |
| `advice.py`          | tells a program that has failed which option would have helped          |
| `confinement.py`     | describes what one process may reach, and applies that description      |
| `mounts.py`          | builds a root with only the listed paths, in a private mount namespace  |
| `image_root.py`      | makes a container image the root of a command                           |
| `landlock.py`        | denies access to all files that are not granted                         |
| `pid_namespace.py`   | hides the machine's other processes from commands                       |
| `private_files.py`   | finds the system's files that not every user may read                   |
| `seccomp.py`         | denies or suspends the system calls that Landlock cannot confine        |
| `supervisor.py`      | answers the suspended calls of a command without namespaces             |
| `notifications.py`   | reads the arguments of one suspended call, and ends it                  |
| `metadata.py`        | changes modes, owners, times and attributes for such a command          |
| `shared_memory.py`   | gives it shared memory and semaphores of its own                        |
| `unix_sockets.py`    | gives it Unix sockets that reach only its own folders                   |
| `syscalls.py`        | calls the Linux functions that Python does not wrap                     |
| `launcher.py`        | confines a new worker process before it loads its libraries             |
| `broker.py`          | opens files in the daemon on behalf of a confined worker                |
| `opened.py`          | asks the broker for a file, in a confined worker                        |
| `peers.py`           | finds out whether a client of the control socket descends from a worker |

Worker processes import this package and must start quickly, so this file imports nothing.
"""
