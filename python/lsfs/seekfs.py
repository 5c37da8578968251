"""`seekfs://namespace/path` for fsspec, and so for pandas, pyarrow, DuckDB, PyTorch and zarr. It asks a daemon.

`seekfs://namespace@7/path` is in version 7, or in the version of a pin. Without `@`, an open file stays at the version
at which it was opened. There is no event loop and no thread, so forked workers can use it.
"""

import errno
import json
import os
import threading
import time
from collections import defaultdict
from collections.abc import Buffer, Iterator
from contextlib import suppress
from datetime import UTC, datetime
from itertools import accumulate, pairwise
from typing import Any, NamedTuple, NoReturn
from urllib.parse import quote, urlencode

from fsspec.spec import AbstractBufferedFile, AbstractFileSystem

from . import _lsfs
from ._errors import Error, InvalidCertificate

__all__ = ["SeekFile", "SeekFileSystem"]

# What `lsfs up` serves, and `seekfs serve`.
USUAL_URLS = ("http://127.0.0.1:8400", "http://127.0.0.1:7070")
# The daemon's limits.
PAGE_FILES = 10_000
READV_ITEMS, READV_BYTES, READV_JSON_BYTES = 10_000, 256 << 20, 1 << 20
# Pauses before a request is made again, after 503 or a broken connection. All requests only read.
PAUSES = (0, 0.1, 0.5, 2)
# Files of pinned versions that are remembered.
REMEMBERED_MAX = 500_000
# Small reads in a row take this much at a time, and the daemon is told of up to this much more.
SMALL_BYTES, AHEAD_BYTES_MAX = 256 << 10, 64 << 20

Info = dict[str, Any]
# A range in a request.
Item = dict[str, Any]


class _Place(NamedTuple):
    namespace: str
    version: str | None
    path: str

    @staticmethod
    def of(name: str) -> _Place:
        top, _, path = name.partition("/")
        namespace, _, version = top.partition("@")
        number = version.removeprefix("v-")
        return _Place(namespace, number if number.isdigit() else version or None, path)

    @property
    def is_fixed(self) -> bool:
        """A pin with a name can be moved."""
        return self.version is not None and self.version.isdigit()

    def at(self, version: int) -> _Place:
        return self._replace(version=str(version))

    def route(self, name: str, **more: object) -> str:
        query = {"ns": self.namespace, "v": self.version} | more
        return f"/{name}?" + urlencode(
            {key: value for key, value in query.items() if value is not None}, quote_via=quote
        )


class _BeyondEnd(Error):
    pass


def _not_found(name: str) -> FileNotFoundError:
    return FileNotFoundError(errno.ENOENT, os.strerror(errno.ENOENT), name)


def _directory(name: str) -> Info:
    return {"name": name, "type": "directory", "size": 0}


def _read_only(self: object, *arguments: object, **keywords: object) -> NoReturn:
    raise OSError(errno.EROFS, "seekfs is read-only; files get there with: lsfs publish DIR --ns NAMESPACE")


def _pem(*files: str | None) -> bytes:
    text = b""
    for name in filter(None, files):
        with open(name, "rb") as file:
            text += file.read() + b"\n"
    return text


class SeekFileSystem(AbstractFileSystem):
    """The files of a daemon.

    `url` is by default SEEKFS_URL, else that of `lsfs up` on this machine, else that of `seekfs serve`. `token` is by
    default SEEKFS_TOKEN. With https, `ca_file` (SEEKFS_CA_FILE) has the certificates to trust in place of the system's,
    and `cert_file` and `key_file` are this client's. A request fails after `timeout` seconds of silence.

    >>> import fsspec
    >>> fsspec.filesystem("seekfs", url="http://10.0.0.7:8400").protocol
    'seekfs'
    """

    protocol = "seekfs"

    def __init__(
        self,
        url: str | None = None,
        *,
        token: str | None = None,
        ca_file: str | None = None,
        cert_file: str | None = None,
        key_file: str | None = None,
        timeout: float = 60,
        **options: Any,
    ) -> None:
        super().__init__(**options)
        url = url or os.environ.get("SEEKFS_URL")
        self._urls = [(url if "://" in url else f"http://{url}").rstrip("/")] if url else list(USUAL_URLS)
        roots = ca_file or os.environ.get("SEEKFS_CA_FILE")
        if not roots and self._urls[0].startswith("https"):
            import ssl

            roots = ssl.get_default_verify_paths().cafile
        self._settings = (token or os.environ.get("SEEKFS_TOKEN"), timeout, _pem(roots), _pem(cert_file, key_file))
        self._local = threading.local()
        self._infos: dict[str, Info] = {}
        self._listings: dict[tuple[str, bool], list[Info]] = {}
        self._remembered = 0

    def to_dict(self, *, include_password: bool = True) -> dict[str, Any]:
        """The token is a password."""
        return {key: value for key, value in super().to_dict().items() if include_password or key != "token"}

    # ---- requests ----

    def _request(self, route: str, body: bytes | None, target: Buffer | None) -> tuple[int, bytes]:
        if (connection := getattr(self._local, "connection", None)) is not None and not connection.is_inherited:
            return connection.request(route, body, target)  # type: ignore[no-any-return]
        for url in (urls := self._urls):
            connection = _lsfs.Connection(url, *self._settings)
            try:
                answer = connection.request(route, body, target)
            except ConnectionRefusedError:
                continue
            # Another daemon has other versions.
            self._local.connection, self._urls = connection, [url]
            return answer
        advice = "start one with `lsfs up`, or set SEEKFS_URL"
        raise ConnectionRefusedError(errno.ECONNREFUSED, f"no daemon answers at {' or '.join(urls)}; {advice}")

    def _ask(
        self, name: str, route: str, items: object = None, target: Buffer | None = None, sizes: range | None = None
    ) -> bytes:
        """`name` is what an exception speaks of, and `sizes` are those that the answer may have."""
        body = None if items is None else json.dumps(items).encode()
        for pause in (*PAUSES, None):
            try:
                status, answer = self._request(route, body, target)
                if status != 503 or pause is None:
                    break
            except ConnectionError as error:
                if pause is None or isinstance(error, ConnectionRefusedError | InvalidCertificate):
                    raise
            time.sleep(pause)
        if status in (200, 206):
            # A proxy may have cut it short, or have ignored the range.
            if sizes and target is None and len(answer) not in sizes:
                raise Error(f"{name}: {self._urls[0]} has sent {len(answer)} bytes for {sizes[-1]}")
            return answer
        try:
            said = str(json.loads(answer)["error"])
        except ValueError, KeyError, TypeError:
            raise Error(f"{self._urls[0]} has answered {status} to {route}; is that a daemon of seekfs?") from None
        if status == 404:
            raise FileNotFoundError(errno.ENOENT, said, name)
        if status in (401, 403):
            raise PermissionError(errno.EACCES, said, name)
        if status == 409:
            # A namespace was deleted and published again, or this is another daemon.
            self._infos, self._listings = {}, {}
        raise (_BeyondEnd if status == 416 else Error)(f"{name}: {said}")

    def _ask_json(self, name: str, route: str) -> Any:
        answer = self._ask(name, route)
        try:
            return json.loads(answer)
        except ValueError:
            raise Error(f"{self._urls[0]} has sent no JSON for {route}; is that a daemon of seekfs?") from None

    # ---- listings ----

    def _remember(self, count: int) -> None:
        self._remembered += count
        if self._remembered > REMEMBERED_MAX:
            self._infos, self._listings, self._remembered = {}, {}, count

    def _page(
        self, name: str, place: _Place, prefix: str, after: str | None, limit: int
    ) -> tuple[list[Info], int, bool]:
        """Some files, their version, and whether more follow."""
        try:
            page = self._ask_json(name, place.route("list", prefix=prefix, after=after, limit=limit))
        except FileNotFoundError as error:
            # zarr would take each file of a deleted version for a chunk that was never written.
            raise (error if place.version is None else Error(f"{name}: {error.strerror}")) from None
        top, version = name.partition("/")[0], page["version"]
        if "next" in page and not (page["files"] and page["files"][0]["path"] > (after or "")):
            raise Error(f"{name}: {self._urls[0]} repeats a page of the listing")
        files = [
            {
                "name": f"{top}/{file['path']}",
                "type": "file",
                "size": file["size"],
                "hash": file["hash"],
                "version": version,
                "mtime": file.get("mtime", 0) / 1000,
            }
            for file in page["files"]
        ]
        if _Place.of(name).is_fixed:
            self._remember(len(files))
            self._infos.update((file["name"], file) for file in files)
        return files, version, "next" in page

    def _below(self, name: str, is_deep: bool) -> Iterator[Info]:
        """All files below a directory, of one version. Unless it is deep, a directory stands for those in it."""
        place, after, last = _Place.of(name), None, None
        # Most of a page is wasted if it ends in a large directory.
        limit = PAGE_FILES if is_deep else min(PAGE_FILES, 1000)
        while True:
            files, version, has_more = self._page(name, place, place.path and place.path + "/", after, limit)
            for file in files:
                first, is_nested, _ = file["name"][len(name) + 1 :].partition("/")
                after = file["name"].partition("/")[2]
                if is_deep or not is_nested:
                    yield file
                    continue
                if last != (last := f"{name}/{first}"):
                    yield _directory(last)
                # The next page skips the rest of it.
                after = max(after, last.partition("/")[2] + "/\U0010ffff")
            if not has_more:
                return
            place = place.at(version)

    def _listing(self, name: str, is_deep: bool) -> list[Info]:
        if (found := self._listings.get((name, is_deep))) is None:
            found = list(self._below(name, is_deep))
            if _Place.of(name).is_fixed:
                self._remember(1)
                self._listings[name, is_deep] = found
        return [dict(info) for info in found]

    @classmethod
    def _strip_protocol(cls, path: Any) -> Any:
        stripped = super()._strip_protocol(path)
        return stripped.lstrip("/") if isinstance(stripped, str) else stripped

    def info(self, path: str, **options: Any) -> Info:
        """Name, type and size; of a file also its hash, its version, and the time of its last change."""
        if not (name := self._strip_protocol(path)):
            return _directory("")
        if (known := self._infos.get(name)) is not None:
            return dict(known)
        place = _Place.of(name)
        files, version, _ = self._page(name, place, place.path, None, 1)
        if files and files[0]["name"] == name:
            return dict(files[0])
        if place.path and not (files and files[0]["name"].startswith(name + "/")):
            # `a.txt` comes between `a` and `a/b`.
            if not files or not self._page(name, place.at(version), place.path + "/", None, 1)[0]:
                raise _not_found(name)
        return _directory(name)

    def exists(self, path: str, **options: Any) -> bool:
        """A daemon that does not answer raises, and is not taken for a missing file."""
        return self._type_of(path) is not None

    def isdir(self, path: str) -> bool:
        return self._type_of(path) == "directory"

    def isfile(self, path: str) -> bool:
        return self._type_of(path) == "file"

    def _type_of(self, path: str) -> str | None:
        try:
            return str(self.info(path)["type"])
        except FileNotFoundError:
            return None

    def ls(self, path: str, detail: bool = True, **options: Any) -> list[Any]:
        """What is in a directory. At the top these are the namespaces."""
        if not (name := self._strip_protocol(path)):
            found = [_directory(top) for top in self._ask_json("", "/v1/files?namespaces=true")["namespaces"]]
        elif not (found := self._listing(name, False)) and _Place.of(name).path:
            found = [self.info(name)]
        return found if detail else [info["name"] for info in found]

    def find(
        self, path: str, maxdepth: int | None = None, withdirs: bool = False, detail: bool = False, **options: Any
    ) -> Any:
        """All files below a path, with one request for each 10,000."""
        if maxdepth is not None and maxdepth < 1:
            raise ValueError("maxdepth must be at least 1")
        if not (name := self._strip_protocol(path)):
            return super().find(name, maxdepth, withdirs, detail, **options)
        found: dict[str, Info] = {}
        try:
            listed = self._listing(name, maxdepth != 1) or [self.info(name)]
        except FileNotFoundError:
            listed = []
        for info in listed:
            parts = info["name"][len(name) :].split("/")
            if (withdirs or info["type"] == "file") and (maxdepth is None or len(parts) - 1 <= maxdepth):
                found[info["name"]] = info
            for depth in range(len(parts) - 1 if withdirs else 0):
                if maxdepth is None or depth <= maxdepth:
                    directory = name + "/".join(parts[: depth + 1])
                    found[directory] = _directory(directory)
        return dict(sorted(found.items())) if detail else sorted(found)

    def with_version(self, path: str) -> str:
        """The URL of a path in its present version. What has many files, such as a zarr array, needs that."""
        place = _Place.of(name := self._strip_protocol(path))
        return f"seekfs://{place.namespace}@{self._page(name, place, place.path, None, 1)[1]}/{place.path}"

    def modified(self, path: str) -> datetime:
        """When the file was changed before it was published; 1970 if that is not known."""
        return datetime.fromtimestamp(self.info(path).get("mtime", 0), UTC)

    def ukey(self, path: str) -> str:
        """The hash of the content."""
        return str(self._file(path)["hash"])

    # ---- reading ----

    def _file(self, path: str) -> Info:
        if (info := self.info(path))["type"] != "file":
            raise IsADirectoryError(errno.EISDIR, os.strerror(errno.EISDIR), info["name"])
        return info

    def _read(self, info: Info, start: int, size: int, target: Buffer | None = None) -> bytes:
        """A range within a file that was listed."""
        place = _Place.of(name := info["name"]).at(info["version"])
        try:
            return self._ask(
                name,
                place.route("blob", path=place.path, off=start, len=size, hash=info["hash"]),
                target=target,
                sizes=range(size, size + 1),
            )
        except FileNotFoundError as error:
            # zarr would take a missing file for a chunk that was never written.
            raise Error(errno.EIO, f"it was published, and is gone: {error.strerror}", name) from None

    def _slice(self, info: Info, start: int | None, end: int | None) -> bytes:
        wanted = range(info["size"])[start:end]
        return self._read(info, wanted.start, len(wanted)) if wanted else b""

    def cat_file(self, path: str, start: int | None = None, end: int | None = None, **options: Any) -> bytes:
        """The bytes of `content[start:end]`, with one request unless an end counts from the back."""
        place = _Place.of(name := self._strip_protocol(path))
        if min(start or 0, end or 0) >= 0 and place.path:
            size = None if end is None else max(0, end - (start or 0))
            try:
                return self._ask(
                    name,
                    place.route("blob", path=place.path, off=start or None, len=size),
                    sizes=None if size is None else range(size + 1),
                )
            except _BeyondEnd:
                return b""
            except FileNotFoundError:
                pass  # The listing tells a directory, a missing file and a lost one apart.
        return self._slice(self._file(name), start, end)

    def _readv(self, place: _Place, items: list[Item]) -> list[bytes]:
        ends = list(accumulate((item["len"] for item in items), initial=0))
        answer = self._ask(place.namespace, place.route("readv"), items, sizes=range(ends[-1], ends[-1] + 1))
        return [answer[start:end] for start, end in pairwise(ends)]

    def _ranges_of(self, top: str, ranges: list[tuple[str, int | None, int | None]]) -> list[bytes | OSError]:
        """Ranges of one namespace, all of one version."""
        place = _Place.of(top)
        if all(end is not None and min(start or 0, end) >= 0 for _, start, end in ranges):
            items = [_item(path, range(start or 0, end or 0)) for path, start, end in ranges]
            if len(list(_parts(items))) == 1:
                with suppress(FileNotFoundError, PermissionError, Error):
                    return list(self._readv(place, items))
        # Only the sizes tell where these lie, or which of them is wrong.
        found: dict[int, bytes | OSError] = {}
        infos: dict[str, Info] = {}
        for at, (path, _, _) in enumerate(ranges):
            try:
                infos[path] = info = infos.get(path) or self._file(f"{top}/{path}")
            except (FileNotFoundError, PermissionError, IsADirectoryError, Error) as error:
                found[at] = error
            else:
                top, place = f"{place.namespace}@{info['version']}", place.at(info["version"])
        left = [(at, *wanted) for at, wanted in enumerate(ranges) if at not in found]
        for part in _parts([_item(path, range(infos[path]["size"])[start:end]) for _, path, start, end in left]):
            asked, left = left[: len(part)], left[len(part) :]
            try:
                found.update(zip((at for at, *_ in asked), self._readv(place, part), strict=True))
            except FileNotFoundError, Error:
                for at, path, start, end in asked:
                    try:
                        found[at] = self._slice(infos[path], start, end)
                    except Error as error:
                        found[at] = error
        return [found[at] for at in range(len(ranges))]

    def cat_ranges(
        self, paths: list[str], starts: Any, ends: Any, max_gap: object = None, on_error: str = "return", **options: Any
    ) -> list[bytes | OSError]:
        """Many ranges, with one request for each namespace. Those of a namespace are of one version."""
        if not isinstance(paths, list):
            raise TypeError("paths must be a list")
        starts, ends = (bounds if isinstance(bounds, list) else [bounds] * len(paths) for bounds in (starts, ends))
        names = [self._strip_protocol(path).partition("/") for path in paths]
        by_top = defaultdict(list)
        for (top, _, path), start, end in zip(names, starts, ends, strict=True):
            by_top[top].append((path, start, end))
        contents = {top: iter(self._ranges_of(top, ranges)) for top, ranges in by_top.items()}
        found = [next(contents[top]) for top, _, _ in names]
        for content in found:
            if isinstance(content, OSError) and on_error != "return":
                raise content
        return found

    def _open(self, path: str, mode: str = "rb", **options: Any) -> SeekFile:
        if mode != "rb":
            _read_only(self)
        return SeekFile(self, self._file(path), **options)

    mkdir = makedirs = rmdir = rm = rm_file = cp_file = copy = mv = put_file = pipe_file = touch = _read_only


def _item(path: str, wanted: range) -> Item:
    return {"path": path, "off": wanted.start, "len": len(wanted)}


def _parts(items: list[Item]) -> Iterator[list[Item]]:
    """As many as one request may have."""
    first = size = json_size = 0
    for at, item in enumerate(items):
        size, json_size = size + item["len"], json_size + (written := len(json.dumps(item)))
        if at > first and (at - first == READV_ITEMS or size > READV_BYTES or json_size > READV_JSON_BYTES):
            yield items[first:at]
            first, size, json_size = at, item["len"], written
    if items:
        yield items[first:]


def _reopen(fs: SeekFileSystem, info: Info, position: int) -> SeekFile:
    file = SeekFile(fs, info)
    file.seek(position)
    return file


class SeekFile(AbstractBufferedFile):
    """A file at one version. It reads what it is asked for, since the daemon has the cache."""

    loc: int

    def __init__(self, fs: SeekFileSystem, info: Info, cache_type: str = "none", **options: Any) -> None:
        self.details, self._place = info, _Place.of(info["name"]).at(info["version"])
        # Where the reads in a row began and have come to, and up to where the daemon knows of them.
        self._run = range(0)
        self._hinted = 0
        self._kept, self._kept_start = b"", 0
        super().__init__(fs, info["name"], "rb", cache_type=cache_type or "none", **options | {"size": info["size"]})

    def _note(self, start: int, end: int) -> None:
        self._run = run = range(self._run.start if start == self._run.stop else start, end)
        ahead = min(len(run), AHEAD_BYTES_MAX)
        is_due = not end + ahead // 2 <= self._hinted <= end + ahead
        if start - run.start >= 4 * SMALL_BYTES and is_due and end < self.size:
            self._hinted, hint = end + ahead, [{"path": self._place.path, "off": end, "len": ahead}]
            # Once, whatever the answer. The read that follows says what is wrong.
            with suppress(ConnectionError):
                self.fs._request(self._place.route("hints"), json.dumps(hint).encode(), None)

    def _fetch_range(self, start: int, end: int) -> bytes:
        if (end := min(end, self.size)) <= start:
            return b""
        if not self._kept_start <= start <= end <= self._kept_start + len(self._kept):
            # Text is read in small pieces.
            is_in_row = self._run.start < start <= self._run.stop and end - start < SMALL_BYTES // 4
            stop = min(self.size, start + SMALL_BYTES) if is_in_row else end
            self._note(self._run.stop if is_in_row else start, stop)
            content: bytes = self.fs._read(self.details, start, stop - start)
            if len(content) > SMALL_BYTES:
                return content
            self._kept, self._kept_start = content, start
        return self._kept[start - self._kept_start : end - self._kept_start]

    def readinto(self, buffer: Buffer) -> int:
        """Reads from the socket into the buffer."""
        with memoryview(buffer) as view, view.cast("B")[: max(0, self.size - self.loc)] as target:
            if len(target) < SMALL_BYTES // 4 or self.closed or self.cache.name != "none":
                return super().readinto(target)  # type: ignore[no-any-return]
            self._note(self.loc, self.loc + len(target))
            self.fs._read(self.details, self.loc, len(target), target)
            self.loc += len(target)
            return len(target)

    def readline(self, size: int | None = -1) -> bytes:
        pieces, left = [], self.size if size is None or size < 0 else size
        while piece := self.read(min(left, 4096)):
            line, is_whole, rest = piece.partition(b"\n")
            self.loc -= len(rest)
            pieces.append(line + is_whole)
            left = 0 if is_whole else left - len(piece)
        return b"".join(pieces)

    def __reduce__(self) -> tuple[Any, ...]:
        return _reopen, (self.fs, self.details, self.loc)
