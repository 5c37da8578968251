"""A drive with a write cache, served as one FUSE file. A loop device turns the kernel's flushes into its fsyncs.

    drive.py FUSE_DESCRIPTOR IMAGE

It takes commands from standard input, and answers each with the number of reads that have failed so far.

    hold N         stand still before the Nth flush from now, or when idle, until the next command
    cut            the power is gone: nothing that is written from now on will stay
    on SEED        the power is back: of what was not flushed at the cut, random writes or sectors stay
    unreadable AT  reads of the sector with this byte fail until it is written again
    readable       no read fails any more
    count          only answer
"""

import errno
import os
import select
import struct
import sys
from random import Random

GETATTR, SETATTR, OPEN, READ, WRITE, STATFS, RELEASE, FSYNC, FLUSH, INIT = 3, 4, 14, 15, 16, 17, 18, 20, 25, 26
FORGET, INTERRUPT, BATCH_FORGET = 2, 36, 42
BIG_WRITES, MAX_PAGES, DIRECT_IO = 1 << 5, 1 << 22, 1
SECTOR, MAX_WRITE = 512, 1 << 20


class Drive:
    def __init__(self, image: str) -> None:
        self.image, self.size = os.open(image, os.O_RDWR), os.path.getsize(image)
        # The position, the old bytes and the new bytes of each write.
        self.unflushed: list[tuple[int, bytes, bytes]] = []
        self.unreadable: set[int] = set()
        self.writes_before_cut: int | None = None
        self.flushes_until_hold: int | None = None
        self.failed_reads = 0

    def power_on(self, random: Random) -> None:
        for at, old, _ in reversed(self.unflushed):
            os.pwrite(self.image, old, at)
        share, piece = random.choice([0, 0.3, 0.7, 0.95]), random.choice([SECTOR, 4096, MAX_WRITE])
        for at, _, new in self.unflushed[: self.writes_before_cut]:
            # A file system does not survive a torn superblock.
            step = piece if at > 1 << 17 else len(new)
            for start in range(0, len(new), step):
                if random.random() < share:
                    os.pwrite(self.image, new[start : start + step], at + start)
        self.unflushed, self.writes_before_cut = [], None

    def obey(self) -> None:
        match sys.stdin.readline().split():
            case ["hold", flushes]:
                self.flushes_until_hold = int(flushes)
                return
            case ["cut"]:
                self.writes_before_cut = len(self.unflushed)
            case ["on", seed]:
                self.power_on(Random(seed))
            case ["unreadable", at]:
                self.unreadable.add(int(at))
            case ["readable"]:
                self.unreadable.clear()
            case ["count"]:
                pass
            case words:
                sys.exit(f"unknown command: {words}" if words else 0)
        print(self.failed_reads, flush=True)

    def hold(self) -> None:
        self.flushes_until_hold = None
        print(self.failed_reads, flush=True)
        self.obey()

    def flush(self) -> None:
        if self.flushes_until_hold is not None:
            self.flushes_until_hold -= 1
            if self.flushes_until_hold <= 0:
                self.hold()
        if self.writes_before_cut is None:
            self.unflushed.clear()

    def answer(self, opcode: int, body: memoryview) -> bytes | int:
        """The bytes of the answer, or the number of an error."""
        if opcode in (READ, WRITE):
            at, count = struct.unpack_from("<QI", body, 8)
            old, bad = os.pread(self.image, count, at), {byte for byte in self.unreadable if at <= byte < at + count}
            if opcode == READ:
                self.failed_reads += bool(bad)
                return errno.EIO if bad else old
            self.unreadable -= bad
            new = bytes(body[40 : 40 + count])
            self.unflushed.append((at, old, new))
            return struct.pack("<II", os.pwrite(self.image, new, at), 0)
        if opcode == FSYNC:
            self.flush()
            return b""
        if opcode == INIT:
            limits = struct.pack("<4I2H2IH", 7, 31, 0, BIG_WRITES | MAX_PAGES, 16, 12, MAX_WRITE, 1, MAX_WRITE >> 12)
            return limits.ljust(64, b"\0")
        if opcode in (GETATTR, SETATTR):
            return struct.pack("<Q8x3Q36x2I12xI4x", 3600, 1, self.size, self.size // SECTOR, 0o100600, 1, 4096)
        fixed = {OPEN: struct.pack("<QII", 0, DIRECT_IO, 0), STATFS: bytes(80), RELEASE: b"", FLUSH: b""}
        return fixed.get(opcode, errno.ENOSYS)

    def serve(self, fuse: int) -> None:
        request = memoryview(bytearray(MAX_WRITE + 8192))
        while True:
            ready = select.select([0, fuse], [], [], None if self.flushes_until_hold is None else 0.2)[0]
            if not ready:
                self.hold()
            elif 0 in ready:
                self.obey()
            else:
                try:
                    os.readv(fuse, [request])
                except BlockingIOError:
                    continue
                opcode, unique = struct.unpack_from("<IQ", request, 4)
                if opcode not in (FORGET, INTERRUPT, BATCH_FORGET):
                    answer = self.answer(opcode, request[40:])
                    error, body = (answer, b"") if isinstance(answer, int) else (0, answer)
                    os.writev(fuse, [struct.pack("<IiQ", 16 + len(body), -error, unique), body])


Drive(sys.argv[2]).serve(int(sys.argv[1]))
