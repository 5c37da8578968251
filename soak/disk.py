"""An ext4 file system on the drive of drive.py. It is mounted at NAME, and its image stays in NAME.disk."""

import ctypes
import fcntl
import os
import struct
import sys
from pathlib import Path
from subprocess import PIPE, Popen

from processes import run, until

DISK_BYTES = 4 << 30
FIEMAP, FIEMAP_SYNC = 0xC020660B, 1
libc = ctypes.CDLL(None, use_errno=True)


class Disk:
    """Create all disks before any is mounted: a drive that ends as the last user of a mount would wait for itself."""

    def __init__(self, name: str) -> None:
        self.name, image, file = name, f"{name}.disk", Path(f"{name}.drive")
        run("truncate", "--size", DISK_BYTES, image)
        run("mkfs.ext4", "-q", "-b", "4096", "-m", "0", image)
        os.mkdir(name)
        file.touch()
        fuse = os.open("/dev/fuse", os.O_RDWR | os.O_NONBLOCK)
        if libc.mount(b"drive", bytes(file), b"fuse", 0, b"fd=%d,rootmode=100600,user_id=0,group_id=0" % fuse):
            raise OSError(ctypes.get_errno(), f"cannot mount {file}")
        command = ["unshare", "--mount", sys.executable, str(Path(__file__).with_name("drive.py")), str(fuse), image]
        self.drive = Popen(command, stdin=PIPE, stdout=PIPE, text=True, pass_fds=[fuse])
        os.close(fuse)
        self.loop = run("losetup", "--find", "--show", file).strip()
        # A loop device that is detached while it is open goes with its last user.
        os.open(self.loop, os.O_RDONLY)
        run("losetup", "--detach", self.loop)

    def tell(self, *words: object) -> int:
        assert self.drive.stdout
        print(*words, file=self.drive.stdin, flush=True)
        return int(self.drive.stdout.readline())

    def mount(self) -> None:
        run("mount", "-o", "noinit_itable", self.loop, self.name)

    def is_unused(self) -> bool:
        try:
            os.close(os.open(self.loop, os.O_RDONLY | os.O_EXCL))
        except OSError:
            return False
        return True

    def power_on(self, seed: int) -> None:
        """Drops all that the kernel has cached, and mounts what the drive has kept."""
        until(f"the unmount of {self.name}", lambda: libc.umount(self.name.encode()) == 0)
        until(f"the release of {self.loop}", self.is_unused)
        run("blockdev", "--flushbufs", self.loop)
        self.tell("on", seed)
        run("blockdev", "--flushbufs", self.loop)
        self.mount()

    def spoil(self, file: Path, position: int) -> None:
        """Makes one sector of a file unreadable, as a worn drive does."""
        extent = bytearray(struct.pack("<QQ4I56x", position, 1, FIEMAP_SYNC, 0, 1, 0))
        with open(file, "rb") as opened:
            fcntl.ioctl(opened, FIEMAP, extent)
            in_file, on_drive, length = struct.unpack_from("<3Q", extent, 32)
            assert in_file <= position < in_file + length, f"{file} has a hole at {position}"
            self.tell("unreadable", on_drive + position - in_file)
            os.posix_fadvise(opened.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)

    def fill(self) -> None:
        with open(f"{self.name}/filler", "wb") as filler:
            size, step = 0, DISK_BYTES
            while step >= 4096:
                try:
                    os.posix_fallocate(filler.fileno(), size, step)
                    size += step
                except OSError:
                    step //= 2

    def make_room(self) -> None:
        os.remove(f"{self.name}/filler")
