"""Each exception asks for another action."""


class Error(OSError):
    """The disk, or what lies on it, has failed a call. `errno` is set where the system has given one.

    >>> issubclass(lsfs.Error, OSError)
    True
    """

    __module__ = "lsfs"


class Corrupt(Error):
    """Bytes that were durable no longer verify. Restore a copy, or run `lsfs repair`."""

    __module__ = "lsfs"


class Locked(Error):
    """Another writer has the directory. A reader needs no lock."""

    __module__ = "lsfs"


class Poisoned(Error):
    """A write has failed, and what it carried may be there or not. Open the directory again."""

    __module__ = "lsfs"


class Closed(Error, ValueError):
    """The object was closed."""

    __module__ = "lsfs"


class NotFound(Error, FileNotFoundError):
    """Nothing is at the path, or something else."""

    __module__ = "lsfs"


class ForkedError(Error):
    """The object belongs to the process from which this one was forked."""

    __module__ = "lsfs"


class InvalidCertificate(ConnectionError):
    """The server's certificate does not verify, so a retry would fail too."""
