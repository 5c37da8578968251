"""A model of the XML API of Google Cloud Storage, in memory, for the writes that fake-gcs-server lacks.

As at Google, a write is conditional by `x-goog-if-generation-match`, and not by its ETag. Credentials are not checked.
"""

import hashlib
import itertools
import sys
import threading
import time
from email.utils import formatdate
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import NamedTuple
from urllib.parse import parse_qsl, unquote, urlsplit
from xml.etree import ElementTree
from xml.sax.saxutils import escape

# Small, so that most listings have several pages.
PAGE = 7
PART_MIN = 5 << 20

Answer = tuple[int, dict[str, str], bytes]


class Object(NamedTuple):
    content: bytes
    etag: str
    generation: str
    time: float


def etag_of(content: bytes) -> str:
    return f'"{hashlib.md5(content).hexdigest()}"'


def tag(name: str, *parts: str) -> str:
    return f"<{name}>{''.join(parts)}</{name}>"


def error(status: int, code: str) -> Answer:
    return status, {}, tag("Error", tag("Code", code)).encode()


class Model(ThreadingHTTPServer):
    request_queue_size = 256

    def __init__(self, bucket: str) -> None:
        super().__init__(("127.0.0.1", 0), Handler)
        self.bucket, self.lock, self.numbers = bucket, threading.Lock(), itertools.count(1_000_000)
        self.objects: dict[str, Object] = {}
        self.uploads: dict[str, dict[int, bytes]] = {}

    def handle_error(self, *request: object) -> None:
        # A client may drop a read-ahead at any time.
        if not isinstance(sys.exc_info()[1], ConnectionError):
            super().handle_error(*request)

    def put(self, key: str, content: bytes) -> Answer:
        new = self.objects[key] = Object(content, etag_of(content), str(next(self.numbers)), time.time())
        return 200, {"ETag": new.etag, "x-goog-generation": new.generation}, b""

    def listing(self, query: dict[str, str]) -> Answer:
        prefix, delimiter, entries = query.get("prefix", ""), query.get("delimiter"), {}
        for key, found in self.objects.items():
            if not key.startswith(prefix):
                continue
            if delimiter and delimiter in key[len(prefix) :]:
                folder = key[: key.index(delimiter, len(prefix)) + 1]
                entries[folder] = tag("CommonPrefixes", tag("Prefix", escape(folder)))
            else:
                modified = tag("LastModified", time.strftime("%FT%T.000Z", time.gmtime(found.time)))
                size = tag("Size", str(len(found.content)))
                entries[key] = tag("Contents", tag("Key", escape(key)), modified, tag("ETag", found.etag), size)
        after = bytes.fromhex(query.get("continuation-token", "")).decode() or query.get("start-after", "")
        names = sorted(name for name in entries if name > after)
        token = tag("NextContinuationToken", names[PAGE - 1].encode().hex()) if len(names) > PAGE else ""
        return 200, {}, tag("ListBucketResult", token, *(entries[name] for name in names[:PAGE])).encode()

    def multipart(self, method: str, key: str, query: dict[str, str], body: bytes) -> Answer:
        if "uploads" in query:
            upload = str(next(self.numbers))
            self.uploads[upload] = {}
            return 200, {}, tag("InitiateMultipartUploadResult", tag("UploadId", upload)).encode()
        if query["uploadId"] not in self.uploads:
            return error(404, "NoSuchUpload")
        if method == "PUT":
            self.uploads[query["uploadId"]][int(query["partNumber"])] = body
            return 200, {"ETag": etag_of(body)}, b""
        uploaded = self.uploads.pop(query["uploadId"])
        if method == "DELETE":
            return 204, {}, b""
        parts = [uploaded[int(number.text or "")] for number in ElementTree.fromstring(body).iter("PartNumber")]
        if any(len(part) < PART_MIN for part in parts[:-1]):
            return error(400, "EntityTooSmall")
        _, headers, _ = self.put(key, b"".join(parts))
        return 200, headers, tag("CompleteMultipartUploadResult", tag("ETag", headers["ETag"])).encode()

    def answer(self, method: str, target: str, headers: dict[str, str], body: bytes) -> Answer:
        url = urlsplit(target)
        bucket, _, key = unquote(url.path[1:]).partition("/")
        query, found = dict(parse_qsl(url.query, keep_blank_values=True)), self.objects.get(key)
        if bucket != self.bucket:
            return error(404, "NoSuchBucket")
        if not key:
            return self.listing(query)
        if "uploads" in query or "uploadId" in query:
            return self.multipart(method, key, query, body)
        if headers.get("x-goog-if-generation-match") not in (None, found.generation if found else "0"):
            return error(412, "PreconditionFailed")
        if method == "PUT":
            return self.put(key, body)
        if not found:
            return error(404, "NoSuchKey")
        if method == "DELETE":
            del self.objects[key]
            return 204, {}, b""
        if headers.get("if-match", found.etag) != found.etag:
            return error(412, "PreconditionFailed")
        modified, size = formatdate(found.time, usegmt=True), len(found.content)
        described = {"ETag": found.etag, "x-goog-generation": found.generation, "Last-Modified": modified}
        if "range" not in headers:
            return 200, described, found.content
        first, last = headers["range"].removeprefix("bytes=").split("-")
        start, end = int(first), min(size, int(last or size) + 1)
        if start >= size:
            return error(416, "InvalidRange")
        return 206, described | {"Content-Range": f"bytes {start}-{end - 1}/{size}"}, found.content[start:end]


class Handler(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True
    server: Model

    def respond(self) -> None:
        asked = {name.lower(): value for name, value in self.headers.items()}
        body = self.rfile.read(int(asked.get("content-length", 0)))
        with self.server.lock:
            status, headers, content = self.server.answer(self.command, self.path, asked, body)
        self.send_response(status)
        for name, value in (headers | {"Content-Length": str(len(content))}).items():
            self.send_header(name, value)
        self.end_headers()
        if self.command != "HEAD":
            self.wfile.write(content)

    do_GET = do_HEAD = do_PUT = do_POST = do_DELETE = respond

    def log_message(self, *_: object) -> None:
        pass
