"""Runs shards and served models in worker processes, separate from the daemon.

Read `pool.py` first, then `pipe.py` and `child/main.py`.

| file                  | purpose                                                       |
|-----------------------|---------------------------------------------------------------|
| `pool.py`             | assigns shards to workers and kills runs that take too long   |
| `process.py`          | starts, monitors and kills one worker process                 |
| `warm_workers.py`     | keeps a job's initialized process between its batches         |
| `compiled_modules.py` | compiles WebAssembly once for a node, and caches it           |
| `node_images.py`      | unpacks a command's container image, and caches it            |
| `pipe.py`             | defines the messages between the pool and a worker            |
| `model_worker.py`     | starts and calls the long-lived worker of a served model      |
| `model_calls.py`      | defines the messages between the daemon and a model worker    |
| `accelerators.py`     | detects the execution providers that ONNX models can use      |
| `gpus/`               | finds NVIDIA GPUs, lends them to runs, and watches them       |
| `scratch.py`          | creates temporary folders that are cleaned up after a crash   |
| `sandbox/`            | confines commands and the workers for ONNX and WebAssembly    |
| `child/`              | runs inside a worker: ONNX models, WebAssembly and commands   |

Worker processes import this package and must start quickly, so this file imports nothing.
"""
