"""Lets the processes of `multiprocessing` find the functions of the caller's script."""


def fork_by_default() -> None:
    """Make `fork` the default start method if `forkserver` is, which lacks this `__main__`."""
    import multiprocessing

    if multiprocessing.get_all_start_methods()[0] == "forkserver":
        # Unlike `set_start_method`, this leaves the program free to choose another method.
        context = multiprocessing.context._default_context
        vars(context)["_default_context"] = multiprocessing.context.ForkContext()
