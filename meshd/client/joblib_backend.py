"""The joblib backend named "meshd", which runs the tasks of a `joblib.Parallel` on an executor."""

from collections.abc import Callable
from concurrent.futures import Future
from typing import Any

from joblib import ParallelBackendBase
from joblib.parallel import AutoBatchingMixin

from meshd.client.executor import MeshExecutor
from meshd.client.executor_futures import MeshFuture, stop_calls
from meshd.client.executor_options import WORKERS
from meshd.client.mesh import Mesh


class MeshBackend(AutoBatchingMixin, ParallelBackendBase):  # type: ignore[misc]
    """Runs joblib's tasks on the mesh.

    Args:
        executor: The executor to use. By default it is the newest one that is open. If there is
            none, each `Parallel` opens its own on the default daemon, with up to `n_jobs` workers.
    """

    default_n_jobs = -1
    supports_retrieve_callback = True
    supports_timeout = True

    def __init__(self, executor: MeshExecutor | None = None, **settings: Any) -> None:
        super().__init__(**settings)
        self._given = executor
        self._executor: MeshExecutor | None = None
        self._is_own = False
        self._futures: set[Future[Any]] = set()

    def __reduce__(self) -> tuple[Any, ...]:
        return type(self), ()

    def effective_n_jobs(self, n_jobs: int | None) -> int:
        """Return how many tasks may run at once. With 1, joblib runs them in this process."""
        if n_jobs == 0:
            raise ValueError("n_jobs == 0 in Parallel has no meaning")
        if n_jobs is not None and n_jobs > 0:
            return n_jobs
        executor = self._open_executor()
        return WORKERS if executor is None else max(2, executor._max_workers)

    def configure(self, n_jobs: int = 1, parallel: Any = None, **settings: Any) -> int:
        """Choose or open the executor for one `Parallel`, and return `effective_n_jobs`."""
        self.parallel = parallel
        n_jobs = self.effective_n_jobs(n_jobs)
        self._executor = self._open_executor()
        if self._executor is None and n_jobs > 1:
            self._executor = Mesh().executor(min(n_jobs, WORKERS))
            self._is_own = True
        return n_jobs

    def submit(
        self, func: Callable[[], Any], callback: Callable[[Future[Any]], None] | None = None
    ) -> Future[Any]:
        """Schedule one batch of tasks, and call `callback` with its future when it is done."""
        assert self._executor is not None
        future: Future[Any]
        try:
            future = self._executor.submit(func)
        except RuntimeError as error:  # joblib also submits from callbacks, which hide errors
            future = Future()
            future.set_exception(error)
        self._futures.add(future)
        future.add_done_callback(self._futures.discard)
        if callback is not None:
            future.add_done_callback(callback)
        return future

    apply_async = submit
    """The name of `submit` before joblib 1.5."""

    def retrieve_result_callback(self, out: Future[Any]) -> Any:
        try:
            return out.result()
        except ModuleNotFoundError as error:
            if error.name == "joblib":
                error.add_note('Workers need joblib too: add "joblib" to the `requirements`.')
            raise

    def abort_everything(self, ensure_ready: bool = True) -> None:
        """Stop the unfinished tasks, after an error or Ctrl-C."""
        stop_calls(future for future in list(self._futures) if isinstance(future, MeshFuture))
        if self._is_own and self._executor is not None and not ensure_ready:
            self._executor.terminate()

    def terminate(self) -> None:
        """Release the workers if this backend opened their executor."""
        if self._is_own and self._executor is not None:
            self._executor.shutdown()
        self._executor = None
        self._is_own = False
        self.reset_batch_stats()

    def _open_executor(self) -> MeshExecutor | None:
        return self._given or MeshExecutor.newest()
