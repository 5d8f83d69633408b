"""The outputs of jobs: publication, use by following jobs, second copies, losses and removal."""
