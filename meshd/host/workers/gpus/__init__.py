"""Finds a machine's NVIDIA GPUs, gives them to the runs that the node chooses, and watches them.

Read `lender.py` first.

| file             | purpose                                                                    |
|------------------|----------------------------------------------------------------------------|
| `lender.py`      | lends GPUs to runs, and reports their faults to the node                   |
| `readings.py`    | judges a GPU's health by its readings, and sums up what a run has used     |
| `devices.py`     | names the devices, libraries and variables with which a program uses a GPU |
| `nvml.py`        | asks the helper process for readings, with a timeout                       |
| `nvml_helper.py` | runs in that process, and calls NVIDIA's management library (NVML)         |
| `cuda_check.py`  | runs in a process of its own, and tries to start CUDA                      |
"""
