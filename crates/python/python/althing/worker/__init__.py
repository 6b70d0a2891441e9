"""The command `python -m althing.worker`, which runs the tasks of `althing.tasks`."""
