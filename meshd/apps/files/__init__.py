"""The API of published files, and the watcher that publishes the new files of a folder."""
